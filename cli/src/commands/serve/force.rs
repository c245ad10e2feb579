//! `quorate serve --force-new-cluster`: says what the member has, asks the operator, and begins the new cluster.
//!
//! Invariants:
//! - A dry run changes no file and opens no port. It also works while the member runs.

use std::io::IsTerminal as _;

use clap::builder::FalseyValueParser;
use clap::{ArgGroup, Args};
use quorate_consensus::data_dir::{DataDir, Mark};
use quorate_server::config::{Config, LogFormat};
use quorate_server::restore::{Force, ForcePlan, Forced, RestoreError};
use quorate_verbs::failure::Failure;
use quorate_verbs::output::Output;
use quorate_verbs::prompt;
use quorate_verbs::provenance::Provenance;
use serde_json::json;

use crate::commands::snapshot::{clock_warning, provenance, recovery_failure};

const AGAIN: &str = "Remove the flag. It acts again after one start without it, or at a terminal without --yes.";
const ONLY_ONCE: &str = "no new cluster is forced, because the flag acts only once, and the last start had it too";
const NO_TERMINAL: &str =
    "--force-new-cluster asks for confirmation, but there is no terminal; add --yes if you are sure";
const NEEDLESS: &str = "no new cluster is forced, because the majority is not lost";

#[derive(Debug, Clone, Args)]
#[command(group(ArgGroup::new("forcing").args(["force_new_cluster", "force_member"]).multiple(true)))]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct ForceArgs {
    /// After the loss of a majority: continue as a cluster of one, with the data of this member. Asks first, and acts once
    #[arg(long)]
    force_new_cluster: bool,
    /// Do not ask before --force-new-cluster
    #[arg(long, requires = "force_new_cluster")]
    yes: bool,
    /// Like --force-new-cluster --yes, but only at the member with this id. For members that share their settings
    #[arg(long, value_name = "ID", env = "QUORATE_FORCE_MEMBER", hide_env_values = true)]
    force_member: Option<String>,
    /// Force the new cluster although another member or a backup has newer data, or this data is replaced
    #[arg(long, env = "QUORATE_ACCEPT_LOSS", hide_env_values = true, value_parser = FalseyValueParser::new())]
    accept_loss: bool,
    /// With --force-new-cluster on a cloned directory: begin a separate cluster, which never ends its source
    #[arg(long, requires = "force_new_cluster")]
    copy: bool,
    /// Let a forced start, or the first start after a restore, replace the old cluster although the peer address is new
    #[arg(long, env = "QUORATE_REPLACE", hide_env_values = true, value_parser = FalseyValueParser::new())]
    pub replace: bool,
    /// Print which data --force-new-cluster would take, or why it would refuse, and change nothing
    #[arg(long, requires = "forcing")]
    dry_run: bool,
}

#[derive(Debug, Clone, Copy)]
pub struct ForcedStart {
    force: Force,
    accepts_loss: bool,
    pub is_dry_run: bool,
}

impl ForceArgs {
    /// Whether the flags ask this member for a new cluster.
    pub fn asked(&self, config: &Config) -> Result<Option<ForcedStart>, Failure> {
        let named = self.force_member.as_deref().map(str::trim).filter(|id| !id.is_empty()).map(|id| {
            let usage = || format!("--force-member: {id:?} is no member id; `quorate status` shows the ids");
            u64::from_str_radix(id, 16).map_err(|_| Failure::Usage(usage()))
        });
        let is_named = |id: u64| DataDir::identity_in(&config.data_dir).is_some_and(|own| own.member.get() == id);
        let is_asked = named.transpose()?.map_or(self.force_new_cluster, is_named);
        if self.dry_run && !is_asked {
            return Err(Failure::Precondition(
                "--force-member does not name this member, so it would not act".to_owned(),
            ));
        }
        if self.copy && self.replace {
            return Err(Failure::Usage("a copy replaces no cluster; leave out --copy or --replace".to_owned()));
        }
        let is_confirmed = self.force_new_cluster && !self.yes;
        let force = Force { is_confirmed, is_copy: self.copy, revision_above: config.revision_above };
        if force.is_confirmed && !self.dry_run && !std::io::stdin().is_terminal() {
            return Err(Failure::Usage(NO_TERMINAL.to_owned()));
        }
        Ok(is_asked.then_some(ForcedStart { force, accepts_loss: self.accept_loss, is_dry_run: self.dry_run }))
    }
}

impl ForcedStart {
    pub async fn run(self, config: &Config, output: Output) -> Result<(), Failure> {
        let mut plan = self.plan(config).await?;
        if self.is_dry_run {
            return dry_run(config, plan, self.force.is_copy, output);
        }
        if let Some(first) = &plan {
            announce(config, first);
            if self.force.is_confirmed && first.majority.is_none() {
                first.check().map_err(|error| failure(&error))?;
                confirm(config, self.force.is_copy)?;
                // The other members may have come back meanwhile.
                plan = self.plan(config).await?;
            }
        }
        if let Some(plan) = plan.as_mut().filter(|plan| plan.majority.is_none() && !self.force.is_copy) {
            let asked = tokio::task::spawn_blocking(quorate_verbs::moves_of_named_clusters).await;
            plan.moves.extend(asked.map_err(|error| Failure::Failed(error.to_string()))?);
        }
        let forced = plan.map_or(Ok(Forced::Before), |plan| plan.carry_out(config, self.force));
        match forced.map_err(|error| failure(&error))? {
            Forced::Now(new) => {
                tracing::warn!(member = %new.member, revision = %new.revision, "this member is now a new cluster of one");
                for warning in clock_warning(&new).iter().chain(&new.closed) {
                    tracing::warn!("{warning}");
                }
            }
            Forced::Before => tracing::warn!("{ONLY_ONCE}. {AGAIN}"),
            Forced::Needless(names) => tracing::warn!(answering = names.join(","), "{NEEDLESS}. {AGAIN}"),
        }
        Ok(())
    }

    async fn plan(self, config: &Config) -> Result<Option<ForcePlan>, Failure> {
        let mut plan = ForcePlan::make(config, self.force).await.map_err(|error| failure(&error))?;
        for objection in plan.iter_mut().filter(|_| self.accepts_loss).flat_map(|plan| plan.objections.drain(..)) {
            tracing::warn!("--accept-loss overrides this: {objection}");
        }
        Ok(plan)
    }
}

fn dry_run(config: &Config, plan: Option<ForcePlan>, is_copy: bool, output: Output) -> Result<(), Failure> {
    let plan = plan.ok_or_else(|| Failure::Precondition(format!("{ONLY_ONCE}. {AGAIN}")))?;
    let source = announce(config, &plan);
    // The real run may have --yes, although the dry run has not.
    let spent = if is_copy { Mark::Copied } else { Mark::Forced };
    if spent.is_in(&config.data_dir) && !Mark::Forcing.is_in(&config.data_dir) {
        return Err(Failure::Precondition(format!("with --yes, {ONLY_ONCE}. {AGAIN}")));
    }
    if let Some(names) = &plan.majority {
        return Err(Failure::Precondition(format!(
            "{NEEDLESS}: {} answered. Start this member as usual",
            names.join(", ")
        )));
    }
    plan.check().map_err(|error| failure(&error))?;
    output.either(
        || format!("{} would become a new cluster of one; nothing was changed", config.name),
        || json!({"dry_run": true, "provenance": source.json()}),
    )
}

fn announce(config: &Config, ForcePlan { survey, .. }: &ForcePlan) -> Provenance {
    let log = survey.log_end.map_or_else(|| "empty".to_owned(), |id| format!("{}/{}", id.leader_id.term, id.index));
    let name = format!("{} (member {}, log {log})", config.data_dir.display(), survey.identity.member);
    let source = provenance(name, Some(survey.lineage.cluster), survey.summary);
    if config.log_format == LogFormat::Json {
        tracing::warn!(provenance = %source.json(), "--force-new-cluster has this data");
    } else {
        source.announce();
    }
    source
}

fn confirm(config: &Config, is_copy: bool) -> Result<(), Failure> {
    let effect = if is_copy { "go on without this directory" } else { "end when they reach it" };
    let question = format!(
        "This member becomes a new cluster of one, with the data in {}.\n\
         Writes that this member never received are lost. The other members of the old cluster {effect}.\n\
         Type the name of this member ({}) to continue: ",
        config.data_dir.display(),
        config.name
    );
    prompt::confirm(&question, NO_TERMINAL, |answer| answer == config.name)
}

fn failure(error: &RestoreError) -> Failure {
    recovery_failure("cannot start a new cluster", error)
}
