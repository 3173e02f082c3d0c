//! The program `etcdutl`.

fn main() -> std::process::ExitCode {
    ferrite_utl::main()
}
