//! How `quorate` and `quorate-chaos` end.
//!
//! Invariants:
//! - No message repeats the credentials of a URL among the arguments.

use std::process::ExitCode;

use crate::failure::Failure;
use crate::output::{self, Format};
use crate::{stderr, typed_secrets};

/// Prints a failure on stderr, and returns the exit code.
pub fn with_result(result: Result<(), Failure>, format: Format) -> ExitCode {
    let code = match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            report(&failure, format);
            ExitCode::from(failure.exit_code())
        }
    };
    stderr::flush();
    code
}

/// Help and version go to stdout with code 0, errors to stderr with code 2.
pub fn with_usage_error(error: &clap::Error) -> ! {
    let text = error.to_string();
    let masked = typed_secrets::masked(text.clone());
    if error.use_stderr() && masked != text {
        clap::Error::raw(error.kind(), masked.trim_start_matches("error: ")).exit()
    }
    error.exit()
}

fn report(failure: &Failure, format: Format) {
    if failure.is_silent() {
        return;
    }
    let text = typed_secrets::masked(failure.to_string());
    match format {
        Format::Table => output::note(&text),
        Format::Json => {
            let error = serde_json::json!({
                "error": text, "kind": failure.kind(), "exit_code": failure.exit_code(),
            });
            stderr::print(format_args!("{error}\n"));
        }
    }
}
