//! The program `etcdctl`.

fn main() -> std::process::ExitCode {
    ferrite_ctl::main()
}
