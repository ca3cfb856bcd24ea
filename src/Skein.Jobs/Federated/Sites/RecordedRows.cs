namespace Skein.Jobs.Federated.Sites;

/// <summary>Finds the rows of a <see cref="SiteHistory"/> in today's data.</summary>
internal sealed class RecordedRows
{
    // A model that has memorized a tenth of the scored rows gains up to 0.05 of AUC.
    private const double NotableShare = 0.1;

    private readonly HashSet<long> keys;

    /// <param name="recorded">The <see cref="RowHashes"/> of earlier rows.</param>
    /// <param name="today">The site's data.</param>
    public RecordedRows(IEnumerable<long> recorded, PartySamples today)
    {
        keys = [.. recorded];
        bool hadGroups = keys.Remove(RowHashes.GroupMark);
        long[][] rows = Array.ConvertAll(today.All, row => RowHashes.ListKeys(today, row).ToArray());
        int vanished = keys.Except(rows.SelectMany(static own => own)).Count();
        long[] groups = [.. today.All.Where(row => rows[row].Any(keys.Contains)).Select(HashGroup).OfType<long>()];

        // A history may have groups without the mark.
        bool areIdentified = today.HasGroups && (hadGroups || groups.Any(keys.Contains));

        // The earlier training may have had no groups, and a group counts as a whole.
        keys.UnionWith(groups);
        int unknown = rows.Count(own => !own.Any(keys.Contains));
        MayHaveChanged = !areIdentified && unknown > 0 && vanished >= NotableShare * unknown;

        long? HashGroup(int row) => RowHashes.HashGroup(today, row);
    }

    public bool IsEmpty => keys.Count == 0;

    /// <summary>Whether so many recorded rows are missing that they may be among today's unknown ones, with changed cells.</summary>
    public bool MayHaveChanged { get; }

    /// <summary>The warning for <see cref="MayHaveChanged"/>.</summary>
    public static Notice ChangeWarning { get; } = new(NoticeCode.AlreadyTrained,
        "rows that an earlier training has fitted are no longer in this site's data. If they are still there, too few of their cells "
        + "are unchanged to recognize them, and the federation's score is too good: tell the coordinator, and pass newer rows as "
        + "--test-data. A --group-column that names the patient, in every training, recognizes changed rows");

    /// <summary>Returns whether a row, or its group, is recorded.</summary>
    public bool Contains(PartySamples samples, int row) => RowHashes.ListKeys(samples, row).Any(keys.Contains);

    /// <summary>Returns whether a row itself is recorded.</summary>
    public bool ContainsItself(PartySamples samples, int row)
    {
        long? group = RowHashes.HashGroup(samples, row);
        return RowHashes.ListKeys(samples, row).Any(key => key != group && keys.Contains(key));
    }
}
