//! Starts a browser for one test and controls it through WebDriver.

use std::future::Future;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use fantoccini::elements::Element;
use fantoccini::error::CmdError;
use fantoccini::{Client, ClientBuilder, Locator};
use gossip_cdn_cluster::PATIENCE;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// How a browser shows pages.
#[derive(Debug, Clone, Copy, Default)]
pub struct Glass {
    /// As on a phone, 390 points wide.
    pub phone: bool,
    /// With a preference for dark colours.
    pub dark: bool,
    /// Without running any script of a page.
    pub plain: bool,
}

/// A browser. It ends when this value is dropped.
pub struct Browser {
    runtime: Runtime,
    client: Client,
    driver: Child,
    downloads: TempDir,
    /// Takes the temporary files, which Chromium would leave behind.
    _scratch: TempDir,
}

impl Browser {
    /// A browser of desktop size, in light colours.
    pub fn start() -> Self {
        Self::through(Glass::default())
    }

    /// A browser at that page.
    pub fn at(url: &str) -> Self {
        let browser = Self::start();
        browser.go(url);
        browser
    }

    /// A browser with these settings.
    pub fn through(glass: Glass) -> Self {
        let scratch = TempDir::new().unwrap();
        let (driver, port) = driver(&scratch);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        // 0 is dark, 1 is light.
        let scheme = format!(
            "--blink-settings=preferredColorScheme={}",
            u8::from(!glass.dark)
        );
        // Even without a window, Chromium would render the pop-ups of its address bar, which
        // doubles the cost of a start.
        let no_popups = "--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup";
        // Tests run as root in containers, where Chromium has no sandbox and little shared memory.
        let arguments = [
            "--headless=new",
            "--no-sandbox",
            "--disable-dev-shm-usage",
            "--window-size=1280,900",
            no_popups,
            scheme.as_str(),
        ];
        let downloads = TempDir::new().unwrap();
        let mut options = json!({ "args": arguments, "prefs": { "download.default_directory": downloads.path() } });
        if glass.phone {
            options["mobileEmulation"] =
                json!({ "deviceMetrics": { "width": 390, "height": 844, "pixelRatio": 1.0 } });
        }
        if glass.plain {
            options["prefs"]["profile.managed_default_content_settings.javascript"] = json!(2);
        }
        let Value::Object(wanted) =
            json!({ "goog:chromeOptions": options, "unhandledPromptBehavior": "ignore" })
        else {
            unreachable!()
        };
        let mut builder =
            ClientBuilder::new(hyper_util::client::legacy::connect::HttpConnector::new());
        let address = format!("http://127.0.0.1:{port}");
        let client = runtime
            .block_on(builder.capabilities(wanted).connect(&address))
            .expect("a browser starts");
        Self {
            runtime,
            client,
            driver,
            downloads,
            _scratch: scratch,
        }
    }

    fn wait<T, E: std::fmt::Debug>(&self, work: impl Future<Output = Result<T, E>>) -> T {
        self.runtime.block_on(work).unwrap()
    }

    /// Goes to a page. A change of the fragment alone would not reload it, so the browser goes to
    /// an empty page first.
    pub fn go(&self, url: &str) {
        self.wait(self.client.goto("about:blank"));
        self.wait(self.client.goto(url));
    }

    /// Opens an empty tab and switches to it.
    pub fn new_tab(&self) {
        let tab = self.wait(self.client.new_window(true));
        self.wait(self.client.switch_to_window(tab.handle));
    }

    /// Runs a function body in the page.
    pub fn js(&self, script: &str, arguments: Vec<Value>) -> Value {
        self.wait(self.client.execute(script, arguments))
    }

    /// Runs a script in the page, and waits until it calls its last argument with the result.
    pub fn js_later(&self, script: &str) -> Value {
        self.wait(self.client.execute_async(script, vec![]))
    }

    /// Waits until an expression holds in the page.
    pub fn eventually(&self, what: &str, expression: &str) {
        let start = Instant::now();
        while self.js(&format!("return Boolean({expression})"), vec![]) != true {
            assert!(
                start.elapsed() < PATIENCE,
                "not within {PATIENCE:?}: {what}; the page says: {}",
                self.text("body")
            );
            // A timer must be created inside its runtime.
            self.runtime
                .block_on(async { tokio::time::sleep(Duration::from_millis(50)).await });
        }
    }

    /// Waits until an element that the selector finds contains that text.
    pub fn says(&self, selector: &str, text: &str) {
        let find = format!(
            "[...document.querySelectorAll({})].some((found) => found.innerText.includes({}))",
            json!(selector),
            json!(text)
        );
        self.eventually(&format!("{selector} says {text:?}"), &find);
    }

    /// The text of the first element that the selector finds; empty if there is none.
    pub fn text(&self, selector: &str) -> String {
        let found = self.js(
            "return document.querySelector(arguments[0])?.innerText ?? ''",
            vec![json!(selector)],
        );
        found.as_str().unwrap().to_owned()
    }

    /// Waits for that text as the driver sees it, which needs no script in the page.
    pub fn reads(&self, selector: &str, text: &str) {
        let start = Instant::now();
        let read = || {
            self.runtime
                .block_on(async { self.client.find(Locator::Css(selector)).await?.text().await })
                .is_ok_and(|said| said.contains(text))
        };
        while !read() {
            assert!(
                start.elapsed() < PATIENCE,
                "not within {PATIENCE:?}: {selector} says {text:?}"
            );
            self.runtime
                .block_on(async { tokio::time::sleep(Duration::from_millis(50)).await });
        }
    }

    /// Number of elements that the selector finds.
    pub fn count(&self, selector: &str) -> u64 {
        self.js(
            "return document.querySelectorAll(arguments[0]).length",
            vec![json!(selector)],
        )
        .as_u64()
        .unwrap()
    }

    /// Waits for the first button, link, label or summary with that text, and clicks it.
    pub fn press(&self, text: &str) {
        // While a dialog is open, nothing else can be pressed.
        let place = "[ancestor::dialog or not(//dialog[@open])]";
        let path = format!(
            "//*[self::button or self::a or self::label or \
             self::summary]{place}[normalize-space(.)={}]",
            quoted(text)
        );
        self.act_on(Locator::XPath(&path), async |found| found.click().await);
    }

    /// Waits for the button with that label for screen readers, and clicks it. It is first scrolled
    /// to the middle of the window, because the driver would also click at an edge that a bar
    /// covers.
    pub fn press_labelled(&self, label: &str) {
        let path = format!("//button[@aria-label={}]", quoted(label));
        self.act_on(Locator::XPath(&path), async |found| {
            self.client
                .execute(
                    "arguments[0].scrollIntoView({ block: 'center' })",
                    vec![json!(found)],
                )
                .await?;
            found.click().await
        });
    }

    /// Presses an item of the menu "More".
    pub fn press_in_menu(&self, text: &str) {
        // The driver would also click at an edge that the top bar covers.
        let scroll = "document.querySelector('.menu')?.scrollIntoView({ block: 'center' })";
        self.js(scroll, vec![]);
        self.press("More");
        self.press(text);
    }

    /// Waits for a question, and agrees.
    pub fn confirm(&self) {
        self.act_on(Locator::Css("dialog button[value=yes]"), async |found| {
            found.click().await
        });
    }

    /// Ticks the checkbox of a file or a folder.
    pub fn select(&self, name: &str) {
        self.act_on(
            Locator::Css(&format!("[aria-label=\"Select {name}\"]")),
            async |found| found.click().await,
        );
    }

    /// Replaces the text in a dialog's first field, and presses Enter.
    pub fn answer(&self, text: &str) {
        self.act_on(Locator::Css("dialog input"), async |found| {
            found.clear().await
        });
        self.type_into("dialog input", &format!("{text}\u{e007}"));
    }

    /// Types into the element that the selector finds. A file picker takes paths.
    pub fn type_into(&self, selector: &str, text: &str) {
        self.act_on(Locator::Css(selector), async |found| {
            found.send_keys(text).await
        });
    }

    /// Waits for an element and acts on it. If the page has replaced the element in between, it is
    /// looked up again.
    fn act_on(&self, locator: Locator<'_>, act: impl AsyncFn(Element) -> Result<(), CmdError>) {
        let start = Instant::now();
        self.wait(async {
            loop {
                match act(self
                    .client
                    .wait()
                    .at_most(PATIENCE)
                    .for_element(locator)
                    .await?)
                .await
                {
                    Err(error)
                        if error.is_stale_element_reference() && start.elapsed() < PATIENCE => {}
                    result => return result,
                }
            }
        });
    }

    /// Whether a dialog of the browser itself is open, such as one of `alert`.
    pub fn is_alarmed(&self) -> bool {
        self.runtime.block_on(self.client.get_alert_text()).is_ok()
    }

    /// The bytes of a file that the browser has saved.
    pub fn downloaded(&self, name: &str) -> Option<Vec<u8>> {
        std::fs::read(self.downloads.path().join(name)).ok()
    }

    /// The address shown.
    pub fn address(&self) -> String {
        self.wait(self.client.current_url()).to_string()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // The browser may have ended already, and a failing test has its own message.
        drop(self.runtime.block_on(self.client.clone().close()));
        drop(self.driver.kill());
        drop(self.driver.wait());
    }
}

/// Starts a driver, and returns it with the port it listens on. The driver picks a port that is
/// free for one family of addresses. If it is taken for the other one, the driver ends, and the
/// next one picks another.
fn driver(scratch: &TempDir) -> (Child, u16) {
    let start = || {
        let mut command = Command::new("chromedriver");
        command.env("TMPDIR", scratch.path());
        let started = command
            .arg("--port=0")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn();
        let mut driver = started.expect(
            "chromedriver starts: it is in the package chromium-driver, and tests/run outside \
             installs it",
        );
        let port = port(&mut driver);
        if port.is_none() {
            drop(driver.wait());
        }
        port.map(|port| (driver, port))
    };
    std::iter::repeat_with(start)
        .take(5)
        .flatten()
        .next()
        .expect("a driver says where it listens")
}

/// The port that a driver prints, or `None` if the driver has ended. The rest of its output is read
/// and dropped, because the driver would block otherwise.
fn port(driver: &mut Child) -> Option<u16> {
    let mut lines = BufReader::new(driver.stdout.take().unwrap())
        .lines()
        .map_while(Result::ok);
    let port = lines.by_ref().find_map(|line| {
        line.split_once("successfully on port ")?
            .1
            .trim_end_matches('.')
            .parse()
            .ok()
    });
    std::thread::spawn(move || lines.for_each(drop));
    port
}

/// A text in quotes for XPath, which has no escapes.
fn quoted(text: &str) -> String {
    assert!(!text.contains('"'), "{text}");
    format!("\"{text}\"")
}
