//! What containers reach and who reaches them, on a network of namespaces. Needs root, and says so without.

mod crash;
mod firewall;
mod life;
mod meshes;
mod reach;
mod world;
