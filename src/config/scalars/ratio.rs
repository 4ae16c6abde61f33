//! Percentages.

use super::ConfigScalar;
use crate::base::Ratio;
use crate::config::error::{Problem, quote};

impl ConfigScalar for Ratio {
    /// `20%`, `20`, or `0`.
    fn parse(text: &str) -> Result<Self, Problem> {
        let wrong = |message, hint: &str| Problem::new(format!("{} {message}", quote(text)), hint);
        let example = "write a percentage from 0% to 100%, for example `20%`";
        let number = text.strip_suffix('%').map_or(text, str::trim_end);
        let plain = number.bytes().all(|b| b.is_ascii_digit() || b == b'.');
        let percent = match number.parse::<f32>() {
            Ok(percent) if plain => percent,
            _ => return Err(wrong("is not a percentage", example)),
        };
        if !text.ends_with('%') && percent > 0.0 && percent <= 1.0 {
            let share = (percent * 1e5).round() / 1e3;
            let share = format!("write `{share}%` or `{number}%`");
            return Err(wrong("may be a fraction or a percentage", &share));
        }
        if percent > 100.0 {
            return Err(wrong("is more than 100%", example));
        }
        Ok(Ratio::percent(percent))
    }

    fn canonical(&self) -> String {
        format!("{}", self.fraction())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_a_percentage_unless_it_may_be_a_fraction() {
        let share = |text| Ratio::read(text).map(|share| share.fraction()).ok();
        assert_eq!(share("20%"), Some(0.2));
        assert_eq!(share("20"), Some(0.2));
        assert_eq!(share("0"), Some(0.0));
        assert_eq!(share("0.5%"), Some(0.005));
        for wrong in ["0.5", "1", "101%", "101", "-1%", "%", "inf%", "NaN%", "1e1%"] {
            assert_eq!(share(wrong), None, "{wrong}");
        }
        assert_eq!(Ratio::read("0.07").unwrap_err().hint, "write `7%` or `0.07%`");
    }
}
