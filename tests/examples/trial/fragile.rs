//! A reader that fails as its configuration says. `sdk/applications/test_failures.py` starts it.

use quorate::ClientBuilder;
use tokio::signal::unix::{SignalKind, signal};

#[derive(serde::Deserialize)]
struct Settings {
    mode: String,
}

/// The library has no callbacks, so it notices a hang only if that blocks the runtime. One thread makes sure of that.
#[tokio::main(flavor = "current_thread")]
pub async fn run() {
    let mut terminate = signal(SignalKind::terminate()).unwrap();
    let client = ClientBuilder::from_env().unwrap().connect().await.unwrap();
    let config = client.config::<Settings>(std::env::var("CONFIG").unwrap()).await.unwrap();
    let mut changes = config.subscribe();
    loop {
        let mode = changes.borrow_and_update().value.mode.clone();
        println!("mode {mode}");
        assert_ne!(mode, "raise");
        match mode.as_str() {
            "refuse" => config.refuse("the pool is too small"),
            "crash" => std::process::exit(1),
            "exit" => break,
            "hang" => loop {
                std::thread::park();
            },
            _ => {}
        }
        tokio::select! {
            next = changes.changed() => next.unwrap(),
            _ = terminate.recv() => break,
        }
    }
    client.close().await;
}
