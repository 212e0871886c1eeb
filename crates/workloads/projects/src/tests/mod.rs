mod histories;
mod model;
mod scenarios;
mod sets;
