namespace Skein.Data.Preprocessing;

/// <summary>
/// Collects the statistics from which encoders are fitted, in bounded memory. The result depends only on the set of rows: not on their
/// order or their batches. Not thread-safe.
/// </summary>
internal sealed class TableStatistics(IReadOnlyList<ColumnProfile> columns, bool hasFirstRules = false, bool keepsConstants = false)
{
    private readonly EncoderFit[] fits = [.. columns.Select(column => EncoderFit.For(column, hasFirstRules))];
    private long rows;

    /// <summary>Whether <see cref="Fit"/> needs a second pass over the rows, into <see cref="Again"/>.</summary>
    public bool NeedsSecondPass => fits.Any(static fit => fit.NeedsSecondPass);

    /// <summary>Adds the given rows of a batch that starts with the columns of the constructor.</summary>
    public void Add(IReadOnlyList<Column> batch, ReadOnlySpan<int> selected)
    {
        rows += selected.Length;
        for (int i = 0; i < fits.Length; i++) fits[i].Add(batch[i], selected);
    }

    /// <summary>Returns empty statistics that refine those of this pass.</summary>
    public TableStatistics Again()
    {
        var again = new TableStatistics(columns, hasFirstRules, keepsConstants);
        for (int i = 0; i < fits.Length; i++) again.fits[i].Follow(fits[i]);
        return again;
    }

    /// <summary>Returns an encoder for each column, or null for one that tells no rows apart.</summary>
    public ColumnEncoder?[] Fit(List<Notice> notices) => Array.ConvertAll(fits, fit => fit.Fit(rows, notices, keepsConstants));
}
