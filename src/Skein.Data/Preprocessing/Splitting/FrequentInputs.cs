namespace Skein.Data.Preprocessing.Splitting;

/// <summary>The inputs that occur so often in a table that new data will have them again, such as a regular payee.</summary>
internal static class FrequentInputs
{
    public const int FewestCopies = 10;

    // Rows that agree in more columns are more likely oversampled than recurring.
    private const int MaxInputs = 5;

    /// <summary>Returns whether a table may have any. A model interpolates between numbers, but cannot guess what a name means.</summary>
    public static bool ArePossible(TableDraft draft, RowKeys keys)
    {
        if (!draft.Plan.Rules.RefitsFrequentInputs || keys is not { HasGroups: false, Units: not null }) return false;
        ColumnProfile[] inputs = new ComparedColumns(draft).Profiles;
        return inputs.Length <= MaxInputs && inputs.Any(static column => column.Type is ColumnType.Text or ColumnType.Category);
    }

    /// <summary>
    /// Holds out rows for early stopping as if the copies of frequent inputs were independent. Unseen inputs alone would stop the training
    /// before it has learned the frequent ones. No score comes from these rows. Collective.
    /// </summary>
    public static RowRole[] HoldOutForStopping(RowKeys keys, long seed)
    {
        int[] copies = ByKey.Count(keys.Group, ByKey.KeysOf(keys.Units!), out _);

        // Other units are the indices of rows, so these count down from the far end.
        int firstUnit = int.MaxValue - keys.CountEarlier();
        int[] units = [.. keys.Units!.Select((unit, row) => copies[row] >= FewestCopies ? firstUnit - row : unit)];
        return (keys with { Units = units }).HoldOutForStopping(seed);
    }
}
