//! The long trials, and the programs that tests start. The first argument names one. They share a program, because each
//! would compile the generic code of the clients again.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "tests fail by panicking")]

mod contender;
mod fragile;
mod logins;
mod pauses;
mod restart;
mod rules;
mod soak;
mod split;

use std::process::{Command, ExitCode};

use quorate_tests::turn;

fn main() -> ExitCode {
    let name = std::env::args().nth(1).unwrap_or_default();
    if name == "in-turn" {
        return in_turn();
    }
    turn::unscheduled();
    match name.as_str() {
        "contender" => contender::run(),
        "fragile" => fragile::run(),
        "logins" => logins::run(),
        "pauses" => return pauses::run(),
        "restart" => restart::run(),
        "rules" => rules::run(),
        "soak" => soak::run(),
        "split" => split::run(),
        _ => {
            let names = "contender|fragile|in-turn|logins|pauses|restart|rules|soak|split";
            eprintln!("usage: trial {names} [ARGUMENT...]");
            return ExitCode::from(2);
        }
    }
    ExitCode::SUCCESS
}

/// Runs a command with the turn of [`turn::half`], for tests in other languages. The command must not take a turn itself.
fn in_turn() -> ExitCode {
    let mut words = std::env::args_os().skip(2);
    let mut command = Command::new(words.next().expect("a command"));
    turn::half();
    if command.args(words).status().expect("start the command").success() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
