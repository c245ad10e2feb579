//! A company's CA signs the members and other servers. Only the members may use the peer port.

use quorate::Client;
use quorate_base::config::{Settings, Source};
use quorate_base::tls::MemberTls;
use quorate_proto::peer::peer_client::PeerClient;
use quorate_proto::peer::{ClaimRequest, DigestsRequest, FoundRequest, Frame};
use quorate_state::versions::STATE_VERSION;
use quorate_tests::certificates::{Authority, Signed, wanted};
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::{PATIENCE, until};
use tonic::transport::Endpoint;

use super::quorate;
use super::secured::until_logged;
use crate::support::make_leader;

const REFUSAL: &str = "no listed peer address presents the certificate";

/// A cluster whose peer ports have TLS.
struct Company {
    cluster: Cluster,
    authority: Authority,
}

impl Company {
    async fn start(size: usize, flags: &[&str]) -> Self {
        let mut company = Self { cluster: Cluster::prepare(size, flags), authority: Authority::new("Example Corp") };
        for i in 0..size {
            company.sign(i);
            company.run(i, company.cluster.arguments(i));
        }
        company.cluster.run_all().await;
        company
    }

    /// Gives a place a new certificate with its name and host.
    fn sign(&self, i: usize) {
        let place = &self.cluster.places[i];
        self.certificate_like(i)
            .write(&self.cluster.dir().join(format!("{}-tls", place.name)), &self.authority.certificate());
    }

    fn certificate_like(&self, i: usize) -> Signed {
        let place = &self.cluster.places[i];
        self.authority.sign(&wanted(&place.name, &[place.peer.split_once(':').unwrap().0]))
    }

    fn run(&mut self, i: usize, mut arguments: Vec<String>) {
        arguments.push(format!("--peer-tls-dir={}/{}-tls", self.cluster.dir().display(), self.cluster.places[i].name));
        self.cluster.run_with(i, &arguments);
    }

    /// Starts a new server with a certificate of the CA.
    fn join(&mut self, through: &str, flags: &[&str]) -> usize {
        let i = self.cluster.add_place();
        self.sign(i);
        self.join_again(i, through, flags);
        i
    }

    fn join_again(&mut self, i: usize, through: &str, flags: &[&str]) {
        let more = flags.iter().copied().chain(["--join", through]).map(str::to_owned);
        self.run(i, self.cluster.places[i].arguments().into_iter().chain(more).collect());
    }

    async fn announce_and_join(&mut self) -> usize {
        let (new, through) = (self.cluster.add_place(), self.cluster.places[0].client.clone());
        quorate(&self.cluster, &format!("member add {}", self.cluster.places[new].peer)).await.ok();
        self.sign(new);
        self.join_again(new, &through, &[]);
        new
    }

    /// Enables access control, and logs in at one member.
    async fn secure_at(&self, i: usize) -> Client {
        self.cluster.wait_for_state_version(STATE_VERSION).await;
        let auth = self.cluster.client().await.auth();
        auth.user_add("root", "word").await.unwrap();
        auth.grant_role("root", "root").await.unwrap();
        auth.enable().await.unwrap();
        let root = Client::builder().endpoints([&self.cluster.places[i].client]).user("root", "word");
        root.deadline(PATIENCE).connect().await.unwrap()
    }

    async fn until_read_at(&self, i: usize, value: &str) {
        let arguments = format!("--endpoints {} --timeout 1m get /k", self.cluster.places[i].client);
        super::run(quorate_tests::process::binary(), &arguments).await.assert(0, value);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_server_of_the_ca_makes_no_call_even_with_the_names_of_a_member() {
    let company = Company::start(2, &[]).await;
    let (folder, mut settings) = (company.cluster.dir().join("web"), Settings::default());
    company.certificate_like(1).write(&folder, &company.authority.certificate());
    settings.set("peer-tls-dir", folder.display().to_string(), Source::Flag).unwrap();
    let tls = MemberTls::open(&settings.resolve().unwrap()).unwrap();
    for place in &company.cluster.places {
        let endpoint = Endpoint::from_shared(format!("http://{}", place.peer)).unwrap();
        let mut peer = PeerClient::new(tls.peers.channel(&endpoint, PATIENCE));
        let (name, peer_address) = ("web".to_owned(), place.peer.clone());
        let claim = ClaimRequest { member_id: 7, name, peer_address, joins: true, ..ClaimRequest::default() };
        let mut guess = tonic::Request::new(Frame::default());
        guess.metadata_mut().insert("quorate-proof", "0000000000000000".parse().unwrap());
        let frames = || futures::stream::iter([Frame::default()]);
        for answer in [
            peer.claim(claim).await.map(drop),
            peer.found(FoundRequest::default()).await.map(drop),
            peer.vouch(Frame::default()).await.map(drop),
            peer.append(frames()).await.map(drop),
            peer.snapshot_send(frames()).await.map(drop),
            peer.snapshot_offer(Frame::default()).await.map(drop),
            peer.vote(guess).await.map(drop),
            peer.pre_vote(Frame::default()).await.map(drop),
            peer.transfer_leader(Frame::default()).await.map(drop),
            peer.report(Frame::default()).await.map(drop),
            peer.probe(Frame::default()).await.map(drop),
            peer.digests(DigestsRequest {}).await.map(drop),
            peer.forward(futures::stream::empty()).await.map(drop),
        ] {
            let refusal = answer.unwrap_err();
            assert!(refusal.message().contains(REFUSAL), "{refusal}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_joins_only_after_it_was_announced() {
    let mut company = Company::start(1, &[]).await;
    let root = company.secure_at(0).await;
    let voters = async || root.members().await.unwrap().members.iter().filter(|member| !member.learner).count();
    let (client, peer) = (company.cluster.places[0].client.clone(), company.cluster.places[0].peer.clone());
    for (count, through) in [(1, client), (2, peer)] {
        let new = company.join(&through, &[]);
        assert!(company.cluster.ended(new).await.contains("quorate member add"));
        until_logged(company.cluster.process(0), REFUSAL).await;
        assert_eq!(root.members().await.unwrap().members.len(), count);

        let file = company.cluster.dir().join("password");
        std::fs::write(&file, "word").unwrap();
        let add =
            format!("--user root --password-file {} member add {}", file.display(), company.cluster.places[new].peer);
        quorate(&company.cluster, &add).await.ok();
        company.join_again(new, &through, &[]);
        until("a further voter", || async { Some(voters().await).filter(|now| *now > count).ok_or(()) }).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_know_each_other_after_a_join_that_one_has_missed_a_renewal_and_a_move() {
    let mut company = Company::start(3, &[]).await;
    company.cluster.stop(2);
    let new = company.announce_and_join().await;
    company.cluster.wait_for_voters(4).await;
    make_leader(&company.cluster, new).await;
    quorate(&company.cluster, "put /k second").await.ok();
    company.run(2, company.cluster.places[2].arguments());
    company.until_read_at(2, "second").await;

    company.cluster.stop(1);
    company.sign(1);
    quorate(&company.cluster, "put /k third").await.ok();
    company.run(1, company.cluster.places[1].arguments());
    company.until_read_at(1, "third").await;

    company.cluster.stop(1);
    let moved = company.cluster.places[1].peer.replace(":2380", ":2390");
    company.cluster.places[1].peer.clone_from(&moved);
    company.run(1, company.cluster.places[1].arguments());
    until("the new address", || async {
        Some(quorate(&company.cluster, "member list").await).filter(|ran| ran.out.contains(&moved)).ok_or(())
    })
    .await;
    quorate(&company.cluster, "put /k fourth").await.ok();
    company.until_read_at(1, "fourth").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_down_forms_a_quorum_with_members_that_it_never_met() {
    let mut company = Company::start(3, &[]).await;
    // A member stores its session key before its first login.
    company.secure_at(2).await.auth().disable().await.unwrap();
    company.cluster.stop(2);
    for voters in [4, 5] {
        company.announce_and_join().await;
        company.cluster.wait_for_voters(voters).await;
    }
    quorate(&company.cluster, "put /k first").await.ok();
    (0..2).for_each(|old| company.cluster.kill(old));
    company.run(2, company.cluster.places[2].arguments());
    company.until_read_at(2, "first").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_the_settings_name_needs_no_announcement() {
    let flags = ["--allowed-members", "n1,n2"];
    let mut company = Company::start(1, &flags).await;
    quorate(&company.cluster, "put /k first").await.ok();
    let new = company.join(&company.cluster.places[0].peer.clone(), &flags);
    company.until_read_at(new, "first").await;
}
