//! Makes cargo embed the console again when a file is added to it or removed. `include_dir!` notices only changes.

fn main() {
    println!("cargo::rerun-if-changed=console");
}
