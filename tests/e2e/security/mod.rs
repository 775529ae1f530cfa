//! Rights, secrets, TLS, and hostile clients.

mod access;
mod hostile;
mod rights;
mod rotation;
mod secrets;
mod tls;
