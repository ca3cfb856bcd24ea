namespace Skein.Data.Preprocessing.Splitting;

/// <summary>
/// The split of a table. It keeps 4 bytes for each of this rank's rows, and up to 12 more with duplicates, groups and times. Immutable.
/// </summary>
/// <param name="Sides">The counts of all ranks, and the roles by class.</param>
/// <param name="Keys">The keys of this rank's rows that have a target.</param>
/// <param name="Roles">Their roles.</param>
/// <param name="TestKeys">The keys of this rank's rows of the fold or the test data; null if there is neither.</param>
internal sealed record TableSplit(ValidationSplit Sides, RowKeys Keys, RowRole[] Roles, RowKeys? TestKeys)
{
    /// <summary>The keys that choose the scored rows: the <see cref="Keys"/>, with any <see cref="LeakKeys"/>.</summary>
    public RowKeys ScoringKeys { get; init; } = Keys;

    /// <summary>The number of rows with a target on earlier ranks.</summary>
    public long FirstRow { get; init; }

    /// <summary>The number of training rows on earlier ranks.</summary>
    public long FirstTrainingRow { get; init; }

    /// <summary>The number of <see cref="TestKeys"/> on all ranks.</summary>
    public long TestRows { get; init; }

    /// <summary>The keys of each split, which outlive the ranks' group. Without test rows, the validation rows stand for them.</summary>
    public SplitKeys KeysByRole => new(role => SelectKeys(role) with { Group = ReadingGroup.Alone });

    /// <summary>Returns the number of this rank's rows with a role.</summary>
    public int CountOwn(RowRole role) => role == RowRole.Test ? TestKeys?.Count ?? 0 : RowKeys.CountOf(Roles, role);

    /// <summary>Returns whether one of this rank's rows duplicates an earlier row of a table without declared groups.</summary>
    public bool IsCopy(int row) => Keys.Units is { } firstCopies && firstCopies[row] != FirstRow + row;

    private RowKeys SelectKeys(RowRole role) =>
        role == RowRole.Test ? TestKeys ?? Keys.Of(Roles, RowRole.Validation) : Keys.Of(Roles, role);
}
