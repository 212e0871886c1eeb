mod histories;
mod model;
mod scenarios;
