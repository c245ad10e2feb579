//! The share of an instance. The native default is 100, and Consul's is 1, so one unit of Consul counts as 100.
//!
//! | registered through Consul | `weight` and `warning_weight` in the document | share |
//! |---|---|---|
//! | no weights, or 1 and 1 | 100 and 100 | 100 |
//! | 9 and 1 | 9 and 1 | 900 |
//! | 100 and 100 | the same, with the mark `weights` in [`SENT`](crate::origin::SENT) | 10 000 |
//!
//! Invariants:
//! - A share depends only on its own document. So the order of the registrations does not matter.
//! - The weight of an operator replaces that of the registration, which stays in the document.

use std::collections::BTreeMap;

use crate::document::{Document, WEIGHT_DEFAULT};

/// The field with the weight of an operator. Older members keep it among the unknown ones.
const STEERED: &str = "steered_weight";
const CONSUL_UNIT: u32 = WEIGHT_DEFAULT as u32;

/// Turns the shares of one service into numbers of 16 bits with the same ratios.
#[derive(Debug, Clone, Copy)]
pub struct WeightScale(u32);

impl WeightScale {
    /// Consul's units, if they can express each share.
    pub fn of_consul(shares: impl Iterator<Item = u32> + Clone) -> Self {
        if shares.clone().all(|share| share.is_multiple_of(CONSUL_UNIT)) {
            return Self(CONSUL_UNIT);
        }
        Self(shares.max().unwrap_or(0).div_ceil(u16::MAX.into()).max(1))
    }

    pub fn apply(self, share: u32) -> u16 {
        share.div_ceil(self.0).try_into().unwrap_or(u16::MAX)
    }
}

impl Document {
    /// Takes the weights of a registration, whose field `consul` is set. 0 and 0 mean none.
    pub fn set_consul_weights(&mut self, passing: u16, warning: u16) {
        let stored = match (passing, warning) {
            (0, 0) | (1, 1) => (WEIGHT_DEFAULT, WEIGHT_DEFAULT),
            _ => (passing.max(1), warning),
        };
        if (passing, warning) == (WEIGHT_DEFAULT, WEIGHT_DEFAULT) {
            self.note_sent("weights", true.into());
        }
        if let Some(origin) = &mut self.consul {
            (self.weight, origin.warning_weight) = stored;
        }
    }

    /// `Passing` and `Warning` as they were registered. `None` for an instance of another API.
    pub fn consul_weights(&self) -> Option<(u16, u16)> {
        let stored = (self.weight, self.consul.as_ref()?.warning_weight);
        Some(if stored == (WEIGHT_DEFAULT, WEIGHT_DEFAULT) && self.sent("weights").is_none() { (1, 1) } else { stored })
    }

    /// The share while the instance passes, and that during a warning.
    pub fn shares(&self) -> [u32; 2] {
        let [passing, warning] = match self.consul_weights() {
            Some((passing, warning)) => [passing, warning].map(|weight| u32::from(weight) * CONSUL_UNIT),
            None => [self.weight.into(); 2],
        };
        let steered = self.unknown.get(STEERED).and_then(|weight| u16::try_from(weight.as_u64()?).ok());
        match steered.filter(|weight| *weight > 0).map(u32::from) {
            Some(steered) => [steered, if warning == passing { steered } else { warning.min(steered) }],
            None => [passing, warning],
        }
    }

    /// The id in the settings of the service. Several hosts may use one id of Consul, and the first one gets the plain native id.
    pub fn steered_id(&self, id: &str) -> String {
        let on_host = self.consul.as_ref().zip(self.host()).map(|(origin, host)| origin.instance_name_on(Some(host)));
        on_host.and_then(Result::ok).map_or_else(|| id.to_owned(), |name| name.id)
    }

    /// Takes its weight from those that operators have set. Without one, the weight of the registration counts.
    pub fn steer(&mut self, id: &str, weights: &BTreeMap<String, u16>) {
        self.unknown.remove(STEERED);
        self.unknown.extend(weights.get(&self.steered_id(id)).map(|weight| (STEERED.to_owned(), (*weight).into())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ConsulOrigin;

    fn of_consul(passing: u16, warning: u16) -> Document {
        let origin = ConsulOrigin { name: "web".to_owned(), id: "web".to_owned(), ..ConsulOrigin::default() };
        let mut document = Document { consul: Some(origin), ..Document::new("h".to_owned(), 80) };
        document.set_consul_weights(passing, warning);
        Document::read(&document.write().unwrap()).unwrap()
    }

    #[test]
    fn each_pair_of_weights_comes_back_and_keeps_its_ratio_to_the_native_default() {
        let weights = [1, 2, 9, 99, 100, 101, 656, u16::MAX];
        for (passing, warning) in weights.into_iter().flat_map(|passing| [0, 1, 100].map(|warning| (passing, warning)))
        {
            let document = of_consul(passing, warning);
            assert_eq!(document.consul_weights(), Some((passing, warning)));
            let shares = [document.shares(), Document::new("h".to_owned(), 80).shares()].concat();
            let scale = WeightScale::of_consul(shares.iter().copied());
            assert_eq!(shares.iter().map(|share| scale.apply(*share)).collect::<Vec<_>>(), [passing, warning, 1, 1]);
        }
        assert_eq!(of_consul(0, 0), of_consul(1, 1));
    }

    #[test]
    fn shares_that_consuls_units_cannot_express_keep_their_ratios() {
        for (shares, expected) in [([5, 100], [5, 100]), ([1, 6_553_500], [1, 65_535]), ([50, 100_000], [25, 50_000])] {
            assert_eq!(shares.map(|share| WeightScale::of_consul(shares.into_iter()).apply(share)), expected);
        }
    }

    #[test]
    fn the_weight_of_an_operator_replaces_the_registered_one_until_it_ends() {
        let mut document = of_consul(9, 0);
        document.steer("web", &[("web".to_owned(), 5)].into());
        assert_eq!((document.shares(), document.consul_weights()), ([5, 0], Some((9, 0))));
        document.steer("web", &BTreeMap::new());
        assert_eq!(document, of_consul(9, 0));
    }
}
