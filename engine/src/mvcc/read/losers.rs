//! A tournament that finds the least of several lists' next keys.

/// A list's next key and its number; `None` once it has ended.
type Player<'a> = Option<(&'a [u8], usize)>;

pub(super) struct Losers<'a> {
    winner: Player<'a>,
    /// The loser of each match, laid out as a binary heap from place 1.
    tree: Vec<Player<'a>>,
}

impl<'a> Losers<'a> {
    pub fn new(keys: impl ExactSizeIterator<Item = Option<&'a [u8]>>) -> Self {
        let lists = keys.len();
        let mut winners = Vec::with_capacity(2 * lists);
        winners.resize(lists, None);
        winners.extend(keys.enumerate().map(|(list, key)| Some((key?, list))));
        let mut tree = vec![None; lists];
        for at in (1..lists).rev() {
            tree[at] = winners[2 * at];
            winners[at] = play(winners[2 * at + 1], &mut tree[at]);
        }
        Self {
            winner: winners.get(1).copied().flatten(),
            tree,
        }
    }

    #[inline]
    pub fn winner(&self) -> Option<usize> {
        self.winner.map(|(_, list)| list)
    }

    #[inline]
    pub fn replace_winner(&mut self, key: Option<&'a [u8]>) {
        let Some((_, list)) = self.winner else { return };
        let tree = &mut self.tree[..];
        let (mut at, mut player) = ((tree.len() + list) / 2, key.map(|key| (key, list)));
        while at > 0 {
            player = play(player, &mut tree[at]);
            at /= 2;
        }
        self.winner = player;
    }
}

/// Returns the winner, and leaves the loser in `place`.
#[inline(always)]
fn play<'a>(player: Player<'a>, place: &mut Player<'a>) -> Player<'a> {
    match (player, *place) {
        (Some((own, _)), Some((other, _))) if own <= other => player,
        (_, None) => player,
        _ => std::mem::replace(place, player),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_lists_comes_out_in_order() {
        let keys = Vec::from_iter((0..100).map(|it| [it]));
        for count in 1..20 {
            let of_list = |list| {
                keys.iter()
                    .filter(move |it| usize::from(it[0]).pow(2) % count == list)
                    .map(|it| &it[..])
            };
            let mut lists = Vec::from_iter((0..count).map(|list| of_list(list).peekable()));
            let (mut tree, mut merged) = (
                Losers::new(lists.iter_mut().map(|it| it.peek().copied())),
                Vec::new(),
            );
            while let Some(list) = tree.winner() {
                merged.extend(lists[list].next());
                tree.replace_winner(lists[list].peek().copied());
            }
            assert_eq!(merged, keys);
        }
    }
}
