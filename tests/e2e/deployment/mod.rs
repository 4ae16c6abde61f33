//! Packages, images and service managers.

mod compose;
mod image;
mod kubernetes;
mod release;
mod sandbox;
mod service;
mod state;
