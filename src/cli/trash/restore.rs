//! The `trash restore` command.
//!
//! 1. It names each file that it could not bring back, goes on with the others, and then fails.
//! 2. On a terminal, a dry run first finds the files that would become public. So the question
//!    comes before any change, and no hold on the trash expires while the user thinks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use awc::http::{Method, StatusCode};
use clap::{ArgGroup, Args};
use gossip_cdn_model::trash::{TrashId, TrashPath};
use gossip_cdn_platform::process;
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::trash::{
    RestoreOutcome, RestoredFile, TrashRestoreRequest, TrashRestoreResponse,
};
use serde_json::json;

use super::selection::{TrashSelection, as_operand, describe, parse_since};
use super::{lost, note_absent_nodes};
use crate::client::{Client, collect};
use crate::error::{CommandError, Tally};
use crate::files::key_ref::KeyRef;
use crate::files::{Amount, announce};
use crate::screen::{Screen, printable};
use crate::{Connection, Outcome};

/// How long a node may take for one step, which may copy a file of any size.
const STEP_TIMEOUT: Duration = Duration::from_hours(6);

/// Arguments of `trash restore`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("choice").args(["since", "id"]).multiple(true)))]
pub struct TrashRestoreArgs {
    #[command(flatten)]
    selection: TrashSelection,
    /// Only what was removed within this duration, such as 10m, or since this time, such as
    /// "2027-01-31 18:00" in local time
    #[arg(long, value_name = "TIME", value_parser = parse_since)]
    since: Option<String>,
    /// Only the version with this id, as `gossip-cdn trash ls` shows it
    #[arg(long, value_name = "VERSION")]
    id: Option<TrashId>,
    /// Write the files into this folder, instead of where they were
    #[arg(long, value_name = "BUCKET[/FOLDER]", conflicts_with_all = ["lost", "blobs", "all"])]
    to: Option<KeyRef>,
    /// Overwrite the files that exist. This needs --since or --id
    #[arg(long, requires = "choice")]
    replace: bool,
    /// Replace only the files whose content is lost, each with its newest complete version. This
    /// needs no path
    #[arg(long)]
    lost: bool,
    /// Allow files to become public, or readable through a link, that were not so before
    #[arg(long)]
    public: bool,
    /// Only list what would be restored
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connection: Connection,
}

/// What a restore has done so far.
#[derive(Default)]
struct RestoreReport {
    restored: Amount,
    unchanged: u64,
    left_out: u64,
    /// Each distinct warning, with the files that have got it.
    warnings: BTreeMap<String, WarnedFiles>,
    tally: Tally,
}

/// The files that have got the same warning.
struct WarnedFiles {
    /// The name of the first one.
    first: String,
    /// How many others there are.
    further: u64,
}

/// Runs `trash restore`.
pub(super) async fn run(screen: &Screen, arguments: TrashRestoreArgs) -> Outcome {
    let path = if arguments.lost {
        arguments.selection.or_everything()
    } else {
        arguments.selection.required()?
    };
    let mut client = arguments.connection.admin().await?;
    client.time_limit = STEP_TIMEOUT;
    let mut request = TrashRestoreRequest {
        path: path.to_string(),
        since: arguments.since,
        id: arguments.id.map(|id| id.to_string()),
        to: arguments.to.map(|to| to.to_string()),
        replace: arguments.replace,
        lost: arguments.lost,
        public: arguments.public,
        dry_run: arguments.dry_run,
        after: None,
    };
    if !request.public && !request.dry_run && process::is_input_terminal() {
        request.public = ask_about_public_files(screen, &client, &request).await?;
    }

    let mut report = RestoreReport::default();
    // With `--lost`, the lost files that the restore does not report are looked up afterwards.
    let mut reported_paths = BTreeSet::new();
    let result = restore_in_steps(screen, &client, request.clone(), |file| {
        if request.lost {
            reported_paths.insert(file.path.clone());
        }
        report.add(screen, file)
    })
    .await;
    if result.is_ok() && request.lost {
        for error in lost::left_behind(&client, &path, &reported_paths).await? {
            report.leave_out(screen, error)?;
        }
    }

    // An error of the restore is returned only after the summary of what it has done until then.
    if report.is_empty() {
        result?;
        return Err(nothing_matched(&path, &request));
    }
    report.summarize(screen, request.dry_run);
    if let Some(erased_until) = result? {
        report
            .tally
            .go_on(screen, Err(erased_files_error(&erased_until)))?;
    }
    Ok(report.tally)
}

/// Names the files that `request` would make public, and returns whether the user agrees to that.
/// Returns false without a question if there are none.
async fn ask_about_public_files(
    screen: &Screen,
    client: &Client,
    request: &TrashRestoreRequest,
) -> Result<bool, CommandError> {
    let dry_run = TrashRestoreRequest {
        dry_run: true,
        ..request.clone()
    };
    let mut count = 0_u64;
    restore_in_steps(screen, client, dry_run, |file| {
        if file.outcome == RestoreOutcome::WouldBePublic {
            count += 1;
            screen.note(&format!("{} {}", name_of(file), exposure_of(file)));
        }
        Ok(())
    })
    .await?;
    Ok(count > 0 && screen.confirm(&format!("Let others read {}?", counted(count, "file"))))
}

/// Sends all steps of a restore, and calls `visit` for each file.
///
/// Returns a time if the trash does not reach back far enough: files that were removed up to then
/// may have been erased to make room, and the restore cannot name them.
async fn restore_in_steps(
    screen: &Screen,
    client: &Client,
    mut request: TrashRestoreRequest,
    mut visit: impl FnMut(&RestoredFile) -> Result<(), CommandError>,
) -> Result<Option<String>, CommandError> {
    let mut erased_until = None;
    loop {
        let step = send_step(client, &request).await?;
        for file in &step.files {
            visit(file)?;
        }
        note_absent_nodes(screen, &step.missing);
        // `pushed_out` is the time up to which this step has found the trash erased. Keep the
        // latest such time; `None` is less than any.
        erased_until = erased_until.max(step.pushed_out);
        request.after = step.next;
        if request.after.is_none() {
            return Ok(erased_until);
        }
    }
}

/// Sends one step of a restore, and returns its result. Retries while the node is busy, and adds
/// advice to the error of a full node.
async fn send_step(
    client: &Client,
    request: &TrashRestoreRequest,
) -> Result<TrashRestoreResponse, CommandError> {
    let send = || {
        client
            .write(Method::POST, "/-/trash/restore")
            .send_json(request)
    };
    // The error of `Client::send_with_retries` hides the status that shows a full node. So the
    // first attempt is made without it.
    let response = client.answer(send()).await?;
    let response = match response.status() {
        StatusCode::OK => response,
        StatusCode::SERVICE_UNAVAILABLE => client.send_with_retries(send).await?,
        StatusCode::INSUFFICIENT_STORAGE => {
            let why = client.refusal(response).await;
            return Err(CommandError::Failed(format!(
                "the restore has stopped for lack of room: {why} Empty another part of the trash \
                 with `gossip-cdn trash empty`, or add room, and run this command again"
            )));
        }
        _ => return Err(client.refusal(response).await),
    };
    client.parse(&collect(response).await?)
}

impl RestoreReport {
    /// Counts one file, and prints its path or the reason why it is not back.
    fn add(&mut self, screen: &Screen, file: &RestoredFile) -> Result<(), CommandError> {
        let name = name_of(file);
        let is_restored = file.outcome == RestoreOutcome::Restored;
        // JSON output has every file, and text output only the restored ones.
        let text = if is_restored { name.as_str() } else { "" };
        announce(screen, &json!(file), text)?;
        for warning in &file.warnings {
            self.warnings
                .entry(printable(warning))
                .and_modify(|files| files.further += 1)
                .or_insert_with(|| WarnedFiles {
                    first: name.clone(),
                    further: 0,
                });
        }

        let error = match file.outcome {
            RestoreOutcome::Restored => {
                self.restored.add(file.size);
                return Ok(());
            }
            RestoreOutcome::Unchanged => {
                self.unchanged += 1;
                return Ok(());
            }
            RestoreOutcome::Exists => CommandError::Conflict(
                "another version exists; --to FOLDER keeps both, and --replace with --since or \
                 --id overwrites it"
                    .into(),
            ),
            RestoreOutcome::WouldBePublic => {
                CommandError::Conflict(format!("it {}; --public allows that", exposure_of(file)))
            }
            RestoreOutcome::Failed => CommandError::Failed(printable(
                file.error.as_deref().unwrap_or("the node gave no reason"),
            )),
        };
        self.leave_out(screen, error.about(&name))
    }

    /// Counts a file that is not back, and prints why.
    fn leave_out(&mut self, screen: &Screen, error: CommandError) -> Result<(), CommandError> {
        self.left_out += 1;
        self.tally.go_on(screen, Err(error))
    }

    fn is_empty(&self) -> bool {
        self.restored.files + self.unchanged + self.left_out == 0
    }

    /// Prints the warnings, and how many files are back.
    fn summarize(&self, screen: &Screen, is_dry_run: bool) {
        for (warning, WarnedFiles { first, further }) in &self.warnings {
            if *further == 0 {
                screen.note(&format!("{first}: {warning}"));
            } else {
                screen.note(&format!("{first} and {further} more: {warning}"));
            }
        }
        let verb = if is_dry_run {
            "would restore"
        } else {
            "restored"
        };
        let mut summary = format!("{verb} {}", self.restored);
        if self.unchanged > 0 {
            summary += &format!("; {} already in place", self.unchanged);
        }
        if self.left_out > 0 {
            summary += &format!("; {} could not be brought back", self.left_out);
        }
        screen.note(&summary);
    }
}

/// Returns the place to which a file is restored, for a terminal.
fn name_of(file: &RestoredFile) -> String {
    printable(as_operand(&file.to))
}

/// Says how a file that is left out would be exposed, as in "would become public". If a link is the
/// reason, the node names it in a sentence.
fn exposure_of(file: &RestoredFile) -> String {
    match &file.error {
        Some(why) => printable(why.trim_start_matches("It ").trim_end_matches('.')),
        None => "would become public".to_owned(),
    }
}

/// Returns the error for a restore that has found no file.
fn nothing_matched(path: &TrashPath, request: &TrashRestoreRequest) -> CommandError {
    if request.lost {
        return CommandError::Conflict(
            "nothing was restored, because these files are not known to be lost; `gossip-cdn ls \
             --lost` lists those that are"
                .into(),
        );
    }
    let mut text = format!(
        "nothing was restored, because no file in {} matches; see `gossip-cdn trash ls`, or use a \
         backup",
        describe(path)
    );
    if matches!(path, TrashPath::Objects { .. }) {
        text += &printable(&format!(
            ". If the bucket keeps versions, see `gossip-cdn ls --versions {path}`"
        ));
    }
    CommandError::NotFound(text)
}

/// Returns the error for a restore that may lack files, because the trash has erased some that were
/// removed up to `time`.
fn erased_files_error(time: &str) -> CommandError {
    CommandError::Failed(printable(&format!(
        "further files may be missing: some that were removed up to {time} have left the trash to \
         make way for uploads. Check the result, and take the rest from a backup"
    )))
}
