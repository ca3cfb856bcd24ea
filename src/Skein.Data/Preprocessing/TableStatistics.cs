namespace Skein.Data.Preprocessing;

/// <summary>
/// Collects the statistics from which encoders are fitted, in bounded memory. The result depends only on the set of rows: not on their
/// order, their batches, or how statistics were merged. Not thread-safe.
/// </summary>
internal sealed class TableStatistics(IReadOnlyList<ColumnProfile> columns)
{
    private readonly EncoderFit[] fits = [.. columns.Select(EncoderFit.For)];
    private long rows;

    /// <summary>Whether a column had so many values that <see cref="Fit"/> needs a second pass, into <see cref="Again"/>.</summary>
    public bool NeedsSecondPass => fits.Any(static fit => fit.Counts?.NeedsRecount == true);

    /// <summary>Adds the given rows of a batch that starts with the columns of the constructor.</summary>
    public void Add(IReadOnlyList<Column> batch, ReadOnlySpan<int> selected)
    {
        rows += selected.Length;
        for (int i = 0; i < fits.Length; i++) fits[i].Add(batch[i], selected);
    }

    public void Merge(TableStatistics other)
    {
        rows += other.rows;
        for (int i = 0; i < fits.Length; i++) fits[i].Merge(other.fits[i]);
    }

    /// <summary>Returns empty statistics that count the candidates of this pass exactly.</summary>
    public TableStatistics Again()
    {
        var again = new TableStatistics(columns);
        for (int i = 0; i < fits.Length; i++) again.fits[i].Counts = fits[i].Counts?.Recount();
        return again;
    }

    /// <summary>Returns an encoder for each column, or null for one that tells no rows apart.</summary>
    public ColumnEncoder?[] Fit(List<string> notices) => Array.ConvertAll(fits, fit => fit.Fit(rows, notices));
}
