//! The plans that a simulation can run.

use super::{Case, Plan};

impl Plan {
    /// Adapts the plan to a simulation. Returns the names of the figures that it has left out.
    ///
    /// # Errors
    /// The remedy, if the plan needs something that only real processes have.
    pub(crate) fn prepare_simulation(&mut self) -> Result<Vec<String>, String> {
        for subject in &self.subjects {
            let name = &subject.name;
            if !subject.is_engine() {
                return Err(format!(
                    "\"{name}\" is {}, which cannot be simulated; remove it, or leave out --simulated",
                    subject.engine
                ));
            }
            if subject.generator.is_some() {
                return Err(format!("the generator of \"{name}\" has no meaning in a simulation; remove that field"));
            }
        }
        if let Some((case, field)) = self.cases.iter().find_map(|case| Some((&case.name, case.real_field()?))) {
            return Err(format!(
                "case \"{case}\": {field} has no meaning in a simulation; remove that field, or choose other cases with --case"
            ));
        }
        if !self.primary_figure().is_simulated() {
            let figure = self.primary_figure().name();
            return Err(format!("a simulation has no figure {figure}; choose another primary figure"));
        }
        // The same seed would only repeat the baseline's figures.
        self.baseline_once = true;
        Ok(self.figures.extract_if(.., |figure| !figure.is_simulated()).map(|figure| figure.name()).collect())
    }
}

impl Case {
    /// Returns a field that is set, and that needs real processes.
    fn real_field(&self) -> Option<&'static str> {
        let fields = [
            ("mtu_bytes", self.mtu_bytes.is_some()),
            ("aged_puts", self.aged_puts > 0),
            ("watchers", self.watchers.is_some()),
            ("ranges", self.ranges.is_some()),
            ("kubernetes", self.kubernetes.is_some()),
            ("storage", self.storage.is_some()),
            ("feature", self.feature.is_some()),
        ];
        fields.into_iter().find(|(_, is_set)| *is_set).map(|(name, _)| name)
    }
}
