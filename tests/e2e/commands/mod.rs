//! What clients see of commands: replies compared with Redis's, stock clients, and connections.

mod clients;
mod collections;
mod debian;
mod differential;
mod examples;
mod languages;
mod messages;
mod retries;
mod scans;
mod script_results;
mod slow_clients;
mod stock;
mod time_series;
mod unix_socket;
mod waiting;
