namespace Skein.Data.Preprocessing.Checks;

/// <summary>Notes when a split holds out all copies of some <see cref="FrequentInputs"/>.</summary>
/// <remarks>
/// It applies to a table of at most five inputs, with text or categories among them, if over 2% of the held-out rows have inputs that occur
/// ten times or more. In the refit that follows, early stopping sees copies of those inputs too, but the score does not.
/// </remarks>
internal sealed class FrequentInputCheck : DecisionStage
{
    // Of the rows that are not trained on.
    private const double MinShare = 0.02;

    protected override void Apply(TableDraft draft)
    {
        if (draft.Plan.IsScoredEarlier || draft.Files.Validation is not null) return;
        if (!FrequentInputs.ArePossible(draft, draft.Split.Keys)) return;

        ReadingGroup ranks = draft.Table.Group;
        ulong[] keys = ByKey.KeysOf(draft.Split.Keys.Units!);
        int[] copies = ByKey.Count(ranks, keys, out _);
        int[] trainedCopies = Array.ConvertAll(draft.Split.Roles, static role => role == RowRole.Training ? 1 : 0);
        long untrained = ranks.Total(trainedCopies.AsSpan().Count(0));
        ByKey.Sum(ranks, keys, trainedCopies);
        long unlearned = ranks.Total(copies.Where((count, row) => count >= FrequentInputs.FewestCopies && trainedCopies[row] == 0).Count());
        if (unlearned <= MinShare * untrained) return;
        draft.Notices.Add(NoticeCode.FrequentInputs,
            $"all copies of some frequent inputs are held out ({unlearned:N0} rows), so the saved model learns them only with --refit");
    }
}
