//! `backup get`: writes a file or a folder from a generation to disk.
//!
//! 1. No local file is overwritten, and nothing is written outside the output folder.
//! 2. A file gets its name only after all its bytes were verified.
//! 3. Each file that cannot be written is named, the others are still written, and the command
//!    fails.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use clap::Args;
use gossip_cdn_model::Block;
use gossip_cdn_schema::backup::CatalogEntry;
use gossip_cdn_schema::keys::is_folder;
use serde_json::json;

use super::blocks::{open_decrypted, plain_blocks};
use super::folder::{Scratch, create_private_dir, verify_piece};
use super::source::{Source, SourceArgs, folder_prefix};
use crate::Outcome;
use crate::error::{CommandError, Tally};
use crate::files::key_ref::path_text;
use crate::get::folder::safe_path;
use crate::screen::{Screen, printable};

/// Arguments of `backup get`.
#[derive(Debug, Args)]
pub(super) struct ExtractArgs {
    /// Folder or URL to which `gossip-cdn backup` has written
    #[arg(value_name = "DIR|URL")]
    backup: PathBuf,
    /// The file, folder or bucket, as `backup ls` shows it; `/` stands for all files
    #[arg(value_name = "BUCKET/PATH", value_parser = path_text)]
    path: String,
    /// The file to create, or the folder to write into
    #[arg(short, long, value_name = "FILE|DIR/")]
    output: PathBuf,
    #[command(flatten)]
    source: SourceArgs,
}

/// Where the files go.
enum Destination<'a> {
    /// The only file gets this path.
    File(&'a Path),
    /// The files go into this folder, with their paths after this prefix.
    Folder(&'a Path, String),
}

/// Runs `backup get`.
pub(super) async fn run(screen: &Screen, arguments: ExtractArgs) -> Outcome {
    let source = Source::open(screen, &arguments.backup, &arguments.source).await?;
    let mut files = source.files(screen, &arguments.path).await?;
    // Skip the empty objects with which some S3 clients mark folders.
    let is_folder_marker = |file: &CatalogEntry| is_folder(&file.path) && file.size == 0;
    files.retain(|file| !is_folder_marker(file));
    // If a file and a folder have the same path, a path without a final slash means only the file.
    // The files are sorted, so it comes first.
    let is_file = !is_folder(&arguments.path)
        && files
            .first()
            .is_some_and(|file| file.path == arguments.path);
    if is_file {
        files.truncate(1);
    }
    let destination = Destination::new(&arguments, is_file);

    // Fetch only the pieces of the files that will be written.
    let mut wanted = BTreeSet::new();
    for file in &files {
        if destination.path_of(file).is_ok_and(|path| !path.exists()) {
            wanted.extend(file.segments().map(|segment| segment.block.hash));
        }
    }
    // Each file is assembled in a scratch folder and then renamed, which works only within one file
    // system. So the scratch folder is inside the output folder.
    let folder = destination.folder();
    let scratch = Scratch::new_in(folder)?;
    let Scratch(scratch_dir) = &scratch;
    fs::create_dir_all(folder)
        .and_then(|()| create_private_dir(scratch_dir))
        .map_err(|error| CommandError::of_file("write to", folder, &error))?;
    let pieces = source.fetch(screen, wanted, scratch_dir).await?;

    let draft = scratch_dir.join("draft");
    let mut tally = Tally::default();
    for file in &files {
        match extract(file, &pieces, &draft, &destination) {
            Ok(path) => {
                let path = path.display().to_string();
                screen.show(&json!({ "path": path }), &printable(&path))?;
            }
            Err(error) => {
                screen.error(&printable(&format!("{}: {error}", file.path)));
                tally.add(error);
            }
        }
    }
    Ok(tally)
}

impl<'a> Destination<'a> {
    /// Interprets `--output`. `is_file` says whether the path in the backup names a single file.
    fn new(arguments: &'a ExtractArgs, is_file: bool) -> Self {
        let ExtractArgs { path, output, .. } = arguments;
        if !is_file {
            Self::Folder(output, folder_prefix(path))
        } else if output.is_dir() || output.to_string_lossy().ends_with('/') {
            // The file keeps only its own name, so its parent is the prefix to remove.
            let (parent, _) = path.rsplit_once('/').unwrap_or_default();
            Self::Folder(output, format!("{parent}/"))
        } else {
            Self::File(output)
        }
    }

    /// Returns the local folder that is written to.
    fn folder(&self) -> &Path {
        match self {
            Self::File(path) => path.parent().unwrap_or(path),
            Self::Folder(folder, _) => folder,
        }
    }

    /// Returns the local path for `file`. Fails if that would be outside the output folder.
    fn path_of(&self, file: &CatalogEntry) -> Result<PathBuf, CommandError> {
        match self {
            Self::File(path) => Ok(path.to_path_buf()),
            Self::Folder(folder, prefix) => {
                safe_path(folder, file.path.strip_prefix(prefix).unwrap_or_default())
            }
        }
    }
}

/// Writes one file from the folder `pieces` to its destination, unless it is there already, and
/// returns its path. The file is assembled and verified at the path `draft`, and then renamed.
fn extract(
    file: &CatalogEntry,
    pieces: &Path,
    draft: &Path,
    destination: &Destination<'_>,
) -> Result<PathBuf, CommandError> {
    let path = destination.path_of(file)?;
    let write_error = |error| CommandError::of_file("write", &path, &error);
    let plain_blocks = plain_blocks(file).map_err(|error| {
        CommandError::Failed(format!(
            "the node that made this backup could not decrypt it ({error})"
        ))
    })?;
    if path.is_file() && has_content(&path, &plain_blocks).map_err(write_error)? {
        return Ok(path);
    }
    check_absent(&path)?;

    let damaged = || {
        let why = "its content is damaged or missing in this generation; try another one with --at";
        CommandError::Failed(why.to_owned())
    };
    if let Err(error) = assemble(file, pieces, draft) {
        // The error may come from a damaged piece or from the output, so check the pieces.
        let mut segments = file.segments();
        let is_intact = segments.all(|segment| verify_piece(pieces, segment.block.hash).is_some());
        return Err(if is_intact {
            write_error(error)
        } else {
            damaged()
        });
    }
    if !has_content(draft, &plain_blocks).map_err(write_error)? {
        return Err(damaged());
    }

    fs::create_dir_all(path.parent().unwrap_or(&path)).map_err(write_error)?;
    // A large file takes long, so the name may have been taken meanwhile.
    check_absent(&path)?;
    fs::rename(draft, &path).map_err(write_error)?;
    Ok(path)
}

/// Fails if anything is at `path`, even a dangling symbolic link.
fn check_absent(path: &Path) -> Result<(), CommandError> {
    if path.exists() || path.is_symlink() {
        return Err(CommandError::Conflict(format!(
            "{} exists with other content; move it aside, or choose another place with -o",
            path.display()
        )));
    }
    Ok(())
}

/// Writes the plain bytes of the file's blocks to `draft`, without verifying them.
fn assemble(file: &CatalogEntry, pieces: &Path, draft: &Path) -> io::Result<()> {
    let mut output = File::create(draft)?;
    for segment in file.segments() {
        let piece = open_decrypted(file, segment, pieces)?;
        let size = segment.plain.size;
        if segment.is_compressed() {
            io::copy(&mut zstd::Decoder::new(piece)?.take(size), &mut output)?;
        } else {
            io::copy(&mut piece.take(size), &mut output)?;
        }
    }
    output.sync_data()
}

/// Returns whether the local file at `path` consists of exactly these `blocks`.
fn has_content(path: &Path, blocks: &[Block]) -> io::Result<bool> {
    let local = File::open(path)?;
    if local.metadata()?.len() != blocks.iter().map(|block| block.size).sum::<u64>() {
        return Ok(false);
    }
    for block in blocks {
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader((&local).take(block.size))?;
        if hasher.finalize() != block.hash.0 {
            return Ok(false);
        }
    }
    Ok(true)
}
