//! The tests of `ferrite-tls` through its public interface. They are one program, because each program takes time to link.

mod cases;
mod handshake;
mod trust;
