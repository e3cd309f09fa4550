//! The `import` command: copies buckets from another S3 server, with their settings and versions
//! (proposal 0066).
//!
//! 1. It keeps no state on its own machine. Each pass compares the listings of both servers, so it
//!    can be stopped at any time, and resumed anywhere.
//! 2. Standard output has one line for each thing that is not kept. The exit code is 0 only if
//!    there is none.
//!
//! | module | contents |
//! |---|---|
//! | `source`, `target` | the two servers |
//! | `listing`, `steps`, `pass` | finding the differences, and removing them |
//! | `copy`, `settings` | one version; the settings of a bucket |
//! | `users`, `policies` | MinIO's users as keys |

mod copy;
mod listing;
mod pass;
mod policies;
mod settings;
mod source;
mod steps;
mod target;
mod users;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use awc::http::Method;
use clap::Args;
use futures_util::future::select;
use gossip_cdn_model::object::check_place;
use gossip_cdn_model::object::import::ImportState;
use gossip_cdn_schema::buckets::import::ImportsResponse;
use gossip_cdn_schema::plural::counted;
use indicatif::ProgressBar;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

use self::copy::Copier;
use self::pass::{Counts, Findings, Mode, Pass};
use self::settings::Merge;
use self::source::{Source, SourceBucket};
use self::target::TargetBucket;
use super::client::Client;
use super::error::{CommandError, Tally};
use super::remote::{Region, RemoteServer, S3Error};
use super::screen::{Screen, bytes, printable};
use super::{Connection, Outcome};

/// The pause between two passes of `--follow`.
const PAUSE: Duration = Duration::from_secs(2);

/// Arguments of `import`.
#[derive(Debug, Args)]
pub struct ImportArgs {
    /// URL of the other S3 server. It must still lead there after the switch, so prefer an address
    /// to a shared name
    url: String,
    /// Import only this bucket; can be repeated [default: all]
    #[arg(long = "bucket", value_name = "NAME")]
    buckets: Vec<String>,
    /// Import into this bucket although it has objects, public access or lifecycle rules here; can
    /// be repeated
    #[arg(long, value_name = "NAME")]
    merge: Vec<String>,
    /// Also import the users and service accounts in this file from `mc admin cluster iam export`,
    /// with their secrets
    #[arg(long, value_name = "ZIP")]
    users: Option<PathBuf>,
    /// Keep copying changes and deletes. Ctrl-C makes the last pass, and ends the import
    #[arg(long)]
    follow: bool,
    /// Only print what would be copied, and what cannot be kept
    #[arg(long, conflicts_with = "follow")]
    dry_run: bool,
    /// Copy object locks without asking. Nobody can remove a version that is locked in compliance
    /// mode
    #[arg(long)]
    yes: bool,
    /// Continue an import that began under another URL of the same server
    #[arg(long)]
    same_source: bool,
    /// End an unfinished import without copying more, so that lifecycle rules and events take
    /// effect
    #[arg(long, conflicts_with_all = ["follow", "dry_run", "users"])]
    abandon: bool,
    /// How many objects to copy at once
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = clap::value_parser!(u8).range(1..=96))]
    transfers: u8,
    #[command(flatten)]
    region: Region,
    #[command(flatten)]
    connection: Connection,
}

/// One run of the command.
struct Import<'a> {
    screen: &'a Screen,
    client: Client,
    source: Source,
    /// The buckets that the user has named.
    chosen: Vec<String>,
    /// The existing buckets into which the user has agreed to import.
    merged: Vec<String>,
    transfers: usize,
    follows: bool,
    is_same_source: bool,
    may_lock: Cell<bool>,
    /// Whether the user has asked for the last pass.
    is_ending: Cell<bool>,
    bar: ProgressBar,
    /// The warnings so far. Each pass would repeat them.
    warnings: RefCell<BTreeSet<String>>,
    /// How many things are not kept.
    reported: Cell<usize>,
}

/// The buckets that this run has met.
type Buckets = BTreeMap<String, Findings>;

pub(crate) async fn run(screen: &Screen, arguments: ImportArgs) -> Outcome {
    let ImportArgs {
        url,
        buckets,
        merge,
        users,
        follow,
        dry_run,
        yes,
        same_source,
        abandon,
        transfers,
        region,
        connection,
    } = arguments;
    let client = connection.admin().await?;
    let here = imports(&client).await?;
    if abandon {
        return abandon_all(
            screen,
            &client,
            url.trim_end_matches('/'),
            &buckets,
            here.imports,
        )
        .await;
    }
    let server = RemoteServer::new(&url, region)?;
    let accounts = users
        .map(|file| users::read(&file, &server.key.id))
        .transpose()?
        .unwrap_or_default();
    let import = Import {
        screen,
        client,
        source: Source::new(server),
        chosen: buckets,
        merged: merge,
        transfers: transfers.into(),
        follows: follow,
        is_same_source: same_source,
        may_lock: Cell::new(yes || dry_run),
        is_ending: Cell::new(false),
        bar: screen.bar("import", None),
        warnings: RefCell::default(),
        reported: Cell::new(0),
    };
    // These are the questions for the user, which come before any change.
    let names = import.bucket_names().await?;
    if let Some(other) = import.merged.iter().find(|name| !names.contains(name)) {
        return Err(CommandError::Usage(format!(
            "--merge names {}, which is not among the buckets to import",
            printable(other)
        )));
    }
    for name in names {
        let bucket = import.source.bucket(&name).await.map_err(|error| {
            CommandError::Failed(format!("{}: {}", printable(&name), error.text))
        })?;
        match import.check_existing(&name, &here).await {
            // The rest of the dry run shows what the merge would do.
            Err(CommandError::Usage(why)) if dry_run => {
                import.report(&name, &format!("the import would not start, because {why}"))
            }
            checked => checked?,
        }
        import.admit(&bucket, here.imports.get(&name)).await?;
    }
    let is_from_source = |name: &String| {
        here.imports
            .get(name)
            .is_some_and(|state| state.source == import.source.url())
    };
    let own_buckets = Vec::from_iter(
        here.buckets
            .keys()
            .filter(|name| !is_from_source(name) || import.merged.contains(name))
            .cloned(),
    );
    users::issue(&import, accounts, &own_buckets, dry_run).await?;
    if dry_run {
        let Counts {
            listed,
            copied,
            bytes: size,
            changed,
        } = import.pass(Mode::DryRun, &mut Buckets::new()).await?;
        screen.note(&format!(
            "would copy {copied} of {listed} versions ({}), and change {changed}",
            bytes(size)
        ));
    } else if follow {
        select(pin!(import.listen()), pin!(import.copy()))
            .await
            .factor_first()
            .0?;
    } else {
        import.copy().await?;
    }
    import.bar.finish_and_clear();
    match import.reported.get() {
        0 => Ok(Tally::default()),
        count => Err(CommandError::Failed(format!(
            "{} could not be kept, as listed above",
            counted(count, "thing")
        ))),
    }
}

async fn imports(client: &Client) -> Result<ImportsResponse, CommandError> {
    client.change(Method::GET, "/-/imports").await
}

async fn abandon_all(
    screen: &Screen,
    client: &Client,
    url: &str,
    chosen: &[String],
    mut states: BTreeMap<String, ImportState>,
) -> Outcome {
    states.retain(|name, state| {
        state.is_running && state.source == url && (chosen.is_empty() || chosen.contains(name))
    });
    if states.is_empty() {
        return Err(CommandError::NotFound(format!(
            "no import from {url} is running; `gossip-cdn doctor` lists those that are"
        )));
    }
    for (name, state) in states {
        TargetBucket {
            client,
            name: &name,
        }
        .store_state(&ImportState {
            is_running: false,
            ..state
        })
        .await?;
        screen.note(&format!("the import into {} has ended", printable(&name)));
    }
    Ok(Tally::default())
}

impl Import<'_> {
    /// Notes the first Ctrl-C, and fails at the second.
    async fn listen(&self) -> Result<(), CommandError> {
        let mut interrupts = signal(SignalKind::interrupt())
            .map_err(|error| CommandError::Failed(format!("cannot wait for Ctrl-C: {error}")))?;
        interrupts.recv().await;
        self.is_ending.set(true);
        self.screen
            .note("making the last pass; another Ctrl-C stops at once");
        interrupts.recv().await;
        Err(CommandError::Failed(
            "the import has not ended; the same command resumes it".to_owned(),
        ))
    }

    async fn copy(&self) -> Result<(), CommandError> {
        let mut buckets = Buckets::new();
        while self.follows && !self.is_ending.get() {
            match self.pass(Mode::Follow, &mut buckets).await {
                Ok(_) if self.is_ending.get() => break,
                Ok(_) => self.warn(
                    "following",
                    "to switch, stop the writes to the old server, and press Ctrl-C",
                ),
                Err(error) => self.screen.note(&format!("{error}; trying again")),
            }
            tokio::time::sleep(PAUSE).await;
        }
        for findings in buckets.values() {
            findings.failed.take();
        }
        self.pass(Mode::Last, &mut buckets).await?;
        let compared = self.pass(Mode::Compare, &mut buckets).await?.listed;
        self.screen.note(&format!(
            "compared {} in {}",
            counted(compared, "version"),
            counted(buckets.len(), "bucket")
        ));
        self.end(buckets).await
    }

    async fn end(&self, buckets: Buckets) -> Result<(), CommandError> {
        let mut states = imports(&self.client).await?.imports;
        let mut unfinished = Vec::new();
        for (name, findings) in buckets {
            for what in findings.lacking.take() {
                self.report(&name, what);
            }
            if findings.is_unfinished.get() {
                unfinished.push(name);
            } else if let Some(state) = states.remove(&name) {
                TargetBucket {
                    client: &self.client,
                    name: &name,
                }
                .store_state(&ImportState {
                    is_running: false,
                    ..state
                })
                .await?;
            }
        }
        if unfinished.is_empty() {
            self.screen
                .note("the import has ended, and lifecycle rules and events are in force");
            return Ok(());
        }
        Err(CommandError::Failed(printable(&format!(
            "the import of {} has not ended, so nothing expires there, and there are no events. \
             Run the command again when nobody writes to the old server, or end it with --abandon",
            unfinished.join(", ")
        ))))
    }

    async fn bucket_names(&self) -> Result<Vec<String>, CommandError> {
        Ok(if self.chosen.is_empty() {
            self.source.bucket_names().await?
        } else {
            self.chosen.clone()
        })
    }

    /// One pass over all buckets.
    async fn pass(&self, mode: Mode, buckets: &mut Buckets) -> Result<Counts, CommandError> {
        let began = Instant::now();
        let counts = RefCell::default();
        let names = self.bucket_names().await?;
        for gone in buckets
            .keys()
            .filter(|name| mode == Mode::Last && !names.contains(name))
        {
            self.report(gone, "the source has removed this bucket; it stays here");
        }
        for name in names {
            let findings = buckets.entry(name.clone()).or_default();
            if let Err(error) = Box::pin(self.pass_bucket(mode, &name, findings, &counts)).await {
                findings
                    .is_unfinished
                    .update(|before| before || mode != Mode::Follow);
                self.on_lacking(mode, &name, &error.text);
            }
        }
        let counts @ Counts {
            copied,
            bytes: size,
            changed,
            ..
        } = counts.take();
        if mode == Mode::Last || mode == Mode::Follow && copied + changed > 0 {
            let seconds = began.elapsed().as_secs_f64();
            self.screen.note(&format!(
                "copied {} ({}), and changed or removed {changed}, in {seconds:.1} s",
                counted(copied, "version"),
                bytes(size)
            ));
        }
        Ok(counts)
    }

    async fn pass_bucket(
        &self,
        mode: Mode,
        name: &str,
        findings: &Findings,
        counts: &RefCell<Counts>,
    ) -> Result<(), S3Error> {
        check_place(name, "").map_err(S3Error::other)?;
        let source = self.source.bucket(name).await?;
        let target = TargetBucket {
            client: &self.client,
            name,
        };
        if mode != Mode::Compare {
            Box::pin(self.merge_settings(mode, &source, &target, findings)).await?;
        }
        let copier = Copier {
            source: &source,
            target: &target,
            bar: &self.bar,
        };
        let result = Pass {
            import: self,
            copier,
            mode,
            findings,
            counts,
        }
        .run()
        .await;
        findings
            .lacking
            .borrow_mut()
            .extend(source.lost_acls.take());
        result?;
        if mode == Mode::Compare && findings.awaits_comparison.get() {
            Box::pin(self.merge_settings(mode, &source, &target, findings)).await?;
        }
        Ok(())
    }

    async fn merge_settings(
        &self,
        mode: Mode,
        source: &SourceBucket<'_>,
        target: &TargetBucket<'_>,
        findings: &Findings,
    ) -> Result<(), S3Error> {
        let name = source.name;
        // The earlier buckets may have taken hours, in which somebody may have created this one.
        let here = imports(&self.client).await?;
        let before = here.imports.get(name).cloned();
        self.admit(source, before.as_ref()).await?;
        let is_dry_run = mode == Mode::DryRun;
        let state = if is_dry_run {
            before.unwrap_or_default()
        } else {
            self.check_existing(name, &here).await?;
            self.begin(target, before).await?
        };
        let existing = here.buckets.get(name).copied();
        let are_copies_current = mode == Mode::Compare && findings.are_copies_current();
        let merged = Box::pin(
            Merge {
                import: self,
                source,
                target,
                existing,
                state,
                is_dry_run,
                are_copies_current,
            }
            .run(),
        )
        .await?;
        if mode == Mode::Last && merged.awaits_comparison {
            // The second merge reports what is lacking then.
            findings.awaits_comparison.set(true);
            return Ok(());
        }
        for what in merged.lacking {
            self.on_lacking(mode, name, &what);
        }
        Ok(())
    }

    /// Fails if an import would begin in a bucket that is in use here, unless the user has agreed
    /// to that.
    async fn check_existing(&self, name: &str, here: &ImportsResponse) -> Result<(), CommandError> {
        let Some(existing) = here.buckets.get(name) else {
            return Ok(());
        };
        let state = here.imports.get(name);
        if state.is_some_and(|state| state.is_running)
            || self.merged.iter().any(|merged| merged == name)
        {
            return Ok(());
        }
        let target = TargetBucket {
            client: &self.client,
            name,
        };
        match Box::pin(settings::conflict(&target, *existing, state)).await? {
            None => Ok(()),
            Some(why) => Err(CommandError::Usage(printable(&format!(
                "the bucket {name} exists here: {why}. Add --merge {name} to import into it \
                 anyway, or choose other buckets with --bucket"
            )))),
        }
    }

    /// Fails unless the user agrees to what cannot be undone.
    async fn admit(
        &self,
        bucket: &SourceBucket<'_>,
        state: Option<&ImportState>,
    ) -> Result<(), CommandError> {
        let name = printable(bucket.name);
        if let Some(other) =
            state.filter(|state| state.source != self.source.url() && !self.is_same_source)
        {
            return Err(CommandError::Usage(format!(
                "the bucket {name} was imported from {}, whose objects this import would replace \
                 or remove. If that is the same server, add --same-source",
                printable(&other.source)
            )));
        }
        if !self.may_lock.get() && bucket.setting("object-lock").await?.contains(">Enabled<") {
            let warning = format!(
                "{name} has object lock. Nobody can remove a copy that is locked in compliance \
                 mode, until its lock ends."
            );
            if !self.screen.confirm(&format!("{warning} Copy all locks?")) {
                return Err(CommandError::Usage(format!(
                    "{warning} Add --yes to copy the locks, or choose other buckets with --bucket"
                )));
            }
            self.may_lock.set(true);
        }
        Ok(())
    }

    /// Creates the bucket, and suspends its lifecycle rules and its events.
    async fn begin(
        &self,
        target: &TargetBucket<'_>,
        before: Option<ImportState>,
    ) -> Result<ImportState, S3Error> {
        let state = ImportState {
            source: self.source.url().to_owned(),
            is_running: true,
            ..before.clone().unwrap_or_default()
        };
        if before.as_ref() != Some(&state) {
            target
                .call(|| target.request(Method::PUT, "", &[]), "")
                .await?;
            target.store_state(&state).await?;
        }
        Ok(state)
    }

    fn on_lacking(&self, mode: Mode, subject: &str, what: &str) {
        if mode == Mode::Follow {
            self.warn(&format!("not kept so far: {subject}"), what)
        } else {
            self.report(subject, what)
        }
    }

    fn warn(&self, subject: &str, what: &str) {
        let line = printable(&format!("{subject}: {what}"));
        if self.warnings.borrow_mut().insert(line.clone()) {
            self.screen.note(&line);
        }
    }

    /// Lists something that is not kept.
    fn report(&self, subject: &str, what: &str) {
        self.reported.update(|count| count + 1);
        // The exit code still says so if nobody reads the output.
        self.screen
            .show(
                &json!({ "subject": subject, "not_kept": what }),
                &printable(&format!("not kept: {subject}: {what}")),
            )
            .ok();
    }
}
