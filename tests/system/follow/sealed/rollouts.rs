//! Rollouts of sealed values to `render`, alone and as the program of `exec`.

use quorate_tests::cluster::Cluster;

use super::Shell;

/// Starts `commands` in the background, waits until the member lists `streams` readers, and runs the script.
fn beside(shell: &Shell, commands: &str, streams: usize, script: &str) -> String {
    shell.write("t.j2", "{{ key('/c/password') }}");
    shell.ok("echo hunter1 | quorate put /c/password --seal @a.pub; quorate put /c/pool 1");
    shell.ok(&format!(
        r#"pids=; trap 'kill $pids; wait' EXIT
        start() {{ "$@" >> log 2>&1 & pids="$pids $!"; }}
        roll() {{
            printf 'pool: %s\npassword: %s\n' $1 $(echo $2 | quorate seal @$3.pub) > c.yaml
            quorate rollout c.yaml --to /c --yes --wait 1s || echo "exit code $?"
        }}
        {commands}
        timeout 60 sh -c 'until [ $(quorate readers /c | grep -c accepted) = {streams} ]; do sleep 0.1; done'
        {script}"#
    ))
}

#[tokio::test]
async fn render_sends_back_a_candidate_that_it_cannot_open_and_writes_none() {
    let shell = Shell::of(Cluster::start(1).await);
    let script = "roll 1 hunter2 b; cat out; echo; roll 1 hunter3 a
        timeout 60 sh -c 'until grep -q hunter3 out; do sleep 0.1; done'; cat log";
    let said = beside(&shell, "start quorate render t.j2 --identity a.key --to out", 1, script);
    assert_eq!(said.matches("exit code").count(), 1, "{said}");
    assert!(said.contains("the template fails with the candidate") && said.contains("exit code 11\nhunter1"), "{said}");
    assert!(said.contains("other recipients") && said.matches("out: written").count() == 2, "{said}");
}

#[tokio::test]
async fn a_template_lists_the_keys_that_a_candidate_adds_and_not_those_that_it_deletes() {
    let shell = Shell::of(Cluster::start(1).await);
    shell.write("all.j2", "{% for name in ls('/c') %}{{ name }}={{ key('/c/' ~ name) }} {% endfor %}");
    let commands = "start quorate render all.j2 --identity a.key --to out";
    let script = r#"try() { quorate rollout c.yaml --to /c --yes --wait 1s --prune --allow-plain || echo "exit code $?"; }
        printf 'pool: 2\nnew: %s\n' $(echo hunter2 | quorate seal @b.pub) > c.yaml; try; echo second
        echo 'pool: 3' > c.yaml; try"#;
    let said = beside(&shell, commands, 3, script);
    let (added, deleted) = said.split_once("second").unwrap();
    assert!(added.contains("exit code 11") && !deleted.contains("exit code"), "{said}");
}

#[tokio::test]
async fn exec_names_the_directories_whose_values_it_has_opened() {
    let shell = Shell::of(Cluster::start(1).await);
    let script = r"quorate put /c/a 1 > log; quorate put /d/b 2 > log
        quorate exec /c/ /d --once --identity a.key -- sh -c 'printenv QUORATE_OPENED_PATHS; quorate serve --check > log'
        quorate exec /c --once -- printenv QUORATE_OPENED_PATHS || echo none";
    assert_eq!(shell.ok(script).trim(), "/c\n/d\nnone");
}

/// `render` stands for a program with a library. `exec` can open more values than its program.
#[tokio::test]
async fn a_reader_under_exec_is_one_reader_with_it_and_tries_the_candidate_in_the_first_step() {
    let shell = Shell::of(Cluster::start(1).await);
    let commands = "for n in 1 2; do
        start quorate exec /c --identity a.key --identity b.key -- quorate render t.j2 --identity a.key --to out$n; done";
    let said = beside(&shell, commands, 4, "roll 2 hunter2 a; echo second; roll 3 hunter3 b");
    let (good, bad) = said.split_once("second").unwrap();
    assert!(good.contains("step 3 of 3: 2 readers") && !good.contains("exit code"), "{said}");
    assert!(!said.contains("processes have the name") && !good.contains("stopped with the candidate"), "{said}");
    assert!(bad.contains("exit code 11") && bad.matches("now also").count() == 1, "{said}");
}
