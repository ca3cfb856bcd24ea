namespace Skein.Data.Preprocessing.Driver;

/// <summary>The passes over a table. All stages that name one share it, and it is skipped if none of them needs rows.</summary>
internal enum TablePass
{
    /// <summary>No rows.</summary>
    None,

    /// <summary>The cells as they are stored, for <see cref="TableDraft.Types"/>.</summary>
    Types,

    /// <summary>All rows, for one stage alone. It suits a stage that is complete after the first rows.</summary>
    Preview,

    /// <summary>All rows with their target column, before the classes and the split are known.</summary>
    Labels,

    /// <summary>The same of the test data, once the classes are known.</summary>
    TestLabels,

    /// <summary>The rows of <see cref="Training"/>, for decisions that change the inputs or the target of that pass.</summary>
    Screening,

    /// <summary>The rows that have a target, with their roles in the split.</summary>
    Training,

    /// <summary>The same again, for the few columns whose statistics were too coarse.</summary>
    Refinement,

    /// <summary>The test rows that have a target. One with an unknown label has the role <see cref="RowRole.LeftOut"/>.</summary>
    Test,
}

/// <summary>
/// One step in the preparation of a table, which adds its result and its notices to the draft. A stage is immutable, because all jobs and
/// ranks of a process share it. Derive from <see cref="DecisionStage"/> or <see cref="StatisticStage{T}"/>.
/// </summary>
internal abstract class TableStage
{
    public abstract TablePass Pass { get; }

    /// <summary>Names the columns whose types it will ask for, so that one pass covers those of all stages.</summary>
    public virtual IEnumerable<string> ListTypedColumns(TableDraft draft) => [];

    /// <summary>Returns its empty statistics to the driver.</summary>
    public abstract IEnumerable<IRowCollector> Begin(TableDraft draft);

    /// <summary>Takes the merged statistics from the driver.</summary>
    public abstract void End(TableDraft draft, IRowCollector[] merged);
}

/// <summary>A stage that needs only the results of earlier ones.</summary>
internal abstract class DecisionStage : TableStage
{
    public override TablePass Pass => TablePass.None;

    public sealed override IEnumerable<IRowCollector> Begin(TableDraft draft) => [];

    public sealed override void End(TableDraft draft, IRowCollector[] merged) => Apply(draft);

    protected abstract void Apply(TableDraft draft);
}

/// <summary>A stage that needs statistics of the rows.</summary>
internal abstract class StatisticStage<T> : TableStage
    where T : class, IRowCollector
{
    public sealed override IEnumerable<IRowCollector> Begin(TableDraft draft) => CreateStatistics(draft);

    public sealed override void End(TableDraft draft, IRowCollector[] merged) => Apply(draft, [.. merged.Cast<T>()]);

    /// <summary>
    /// Returns new, empty statistics: the same on every rank and in every call. It is called before any stage of its pass is applied, so
    /// it cannot use their results. With one statistic for each column, the ranks share the work of merging.
    /// </summary>
    protected abstract IEnumerable<T> CreateStatistics(TableDraft draft);

    /// <summary>Draws the conclusions. Every rank does so, from the same statistics of all ranks' rows.</summary>
    protected abstract void Apply(TableDraft draft, T[] statistics);
}
