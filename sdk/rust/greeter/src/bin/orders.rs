//! A web service with a database. Its instance follows the database, and its sealed password changes without a restart.

use std::error::Error;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{Request, StatusCode};
use axum::routing::post;
use deadpool_postgres::tokio_postgres::NoTls;
use deadpool_postgres::{Pool, PoolError, Runtime};
use quorate::{ClientBuilder, Configuration, Health, HttpClient, Instance};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// The keys below `/config/SERVICE`. The library opens the password with `QUORATE_IDENTITY_FILE`.
#[derive(serde::Deserialize)]
struct Account {
    db_user: String,
    db_password: String,
}

#[derive(Clone)]
struct App {
    service: String,
    pool: watch::Receiver<Pool>,
    http: HttpClient,
}

fn variable(name: &str, default: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| default.to_owned())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let (service, port) = (variable("SERVICE", "orders"), variable("PORT", "8080").parse::<u16>()?);
    let client = ClientBuilder::from_env()?.connect().await?;
    let account = client.config::<Account>(format!("/config/{service}")).await?;
    let (pools, pool) = watch::channel(pool_for(&account.get())?);
    tokio::spawn(follow(account, pools));
    let http = HttpClient::new([client.service(&service).instances().await?]).timeout(Duration::from_secs(30));

    // The library replaces 0.0.0.0 by the address at which others reach this machine.
    let address = variable("ADDRESS", "0.0.0.0");
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let listener = TcpListener::bind((address.as_str(), port)).await?;
    let id = format!("{}-{port}", gethostname::gethostname().display());
    let current = pool.clone();
    let health = move || ping(current.borrow().clone());
    let instance = Instance::new(&service, id).address(address).port(port);
    let registration = client.register(instance).health(health).background().await?;

    // The instance leaves before its port closes. Requests in flight then finish.
    let leave = async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        if let Err(error) = registration.deregister().await {
            eprintln!("the instance stays listed until it expires: {error}");
        }
    };
    let routes = Router::new().route("/orders/{id}", post(store)).route("/relay/{id}", post(relay));
    axum::serve(listener, routes.with_state(App { service, pool, http })).with_graceful_shutdown(leave).await?;
    client.close().await;
    Ok(())
}

/// The pool connects at its first use, and closes its connections after its last one.
fn pool_for(account: &Account) -> Result<Pool, Box<dyn Error + Send + Sync>> {
    let settings = deadpool_postgres::Config {
        host: Some(variable("PGHOST", "localhost")),
        port: Some(variable("PGPORT", "5432").parse()?),
        dbname: Some(variable("PGDATABASE", "orders")),
        user: Some(account.db_user.clone()),
        password: Some(account.db_password.clone()),
        connect_timeout: Some(Duration::from_secs(5)),
        ..Default::default()
    };
    Ok(settings.create_pool(Some(Runtime::Tokio1), NoTls)?)
}

async fn ping(pool: Pool) -> Result<Health, PoolError> {
    pool.get().await?.simple_query("SELECT 1").await?;
    Ok(Health::Passing)
}

/// Replaces the pool once the newest account works.
async fn follow(account: Configuration<Account>, pools: watch::Sender<Pool>) {
    let mut changes = account.subscribe();
    loop {
        let newest = changes.borrow_and_update().clone();
        let pool = pool_for(&newest.value).ok();
        match pool {
            Some(pool) if ping(pool.clone()).await.is_ok() => drop(pools.send_replace(pool)),
            _ if changes.has_changed().unwrap_or(false) => {}
            _ if newest.is_candidate => account.refuse("the database does not accept the account"),
            // The database may be down, so a stored account is tried again.
            _ => {
                tokio::time::sleep(Duration::from_secs(1)).await;
                continue;
            }
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

async fn store(State(app): State<App>, Path(id): Path<i64>) -> Result<(), StatusCode> {
    let pool = app.pool.borrow().clone();
    let insert = async { Ok(pool.get().await?.execute("INSERT INTO orders (id) VALUES ($1)", &[&id]).await?) };
    insert.await.map(drop).map_err(|error: PoolError| {
        eprintln!("order {id} has failed: {error}");
        StatusCode::INTERNAL_SERVER_ERROR
    })
}

/// The library repeats a POST only if no instance can have got it.
async fn relay(State(app): State<App>, Path(id): Path<i64>) -> Result<StatusCode, (StatusCode, String)> {
    let request = Request::post(format!("http://{}/orders/{id}", app.service)).body(String::new());
    let request = request.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    let response = app.http.request(request).await.map_err(|error| (StatusCode::BAD_GATEWAY, error.to_string()))?;
    Ok(response.status())
}
