//! Prints the Wireshark dissector or the ImHex pattern, generated from the field tables in
//! `layout`. `scripts/dissectors.sh` runs this program.

mod hexpat;
mod lua;

fn main() {
    match std::env::args().nth(1).as_deref() {
        Some("wireshark") => print!("{}", lua::generate_wireshark_dissector()),
        Some("imhex") => print!("{}", hexpat::generate_imhex_pattern()),
        _ => {
            eprintln!("usage: dissectors wireshark | imhex");
            std::process::exit(2);
        }
    }
}
