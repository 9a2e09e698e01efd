//! A tournament that finds the least of several lists' next keys.

pub(super) struct Losers<'a> {
    /// By list; `None` once it has ended.
    keys: Vec<Option<&'a [u8]>>,
    /// The list that has won, and then the loser of each match, laid out as a binary heap.
    tree: Vec<usize>,
}

/// Holds the place of a match that no list has reached yet.
const NOBODY: usize = usize::MAX;

impl<'a> Losers<'a> {
    pub fn new(keys: impl ExactSizeIterator<Item = Option<&'a [u8]>>) -> Self {
        let mut this = Self {
            tree: vec![NOBODY; keys.len()],
            keys: keys.collect(),
        };
        (0..this.keys.len()).for_each(|list| this.play(list));
        this
    }

    #[inline]
    pub fn winner(&self) -> Option<usize> {
        self.tree
            .first()
            .copied()
            .filter(|list| self.keys[*list].is_some())
    }

    #[inline]
    pub fn replace_winner(&mut self, key: Option<&'a [u8]>) {
        let list = self.tree[0];
        self.keys[list] = key;
        self.play(list);
    }

    #[inline]
    fn play(&mut self, mut list: usize) {
        let (tree, keys) = (&mut self.tree[..], &self.keys[..]);
        let (mut at, mut key) = ((tree.len() + list) / 2, keys[list]);
        while at > 0
            && let Some(&other) = keys.get(tree[at])
        {
            if other.is_some_and(|other| key.is_none_or(|own| other < own)) {
                (tree[at], list, key) = (list, tree[at], other);
            }
            at /= 2;
        }
        tree[at] = list;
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
