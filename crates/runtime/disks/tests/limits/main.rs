//! Limits on real disks, one for each test.

mod disk;
mod every;
mod groups;
mod measured;
mod projects;
mod switched_off;
