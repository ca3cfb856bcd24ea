using Skein.Data.Migrations;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing.Encoders;
using Skein.Preprocessing.Series;

namespace Skein.Data.Preprocessing.Plan;

/// <summary>
/// Everything that decides how a table is prepared. A task builds it once, without reading any data. Stages see no other options, so the
/// <see cref="PlanDigest"/> changes whenever the prepared rows may. Immutable.
/// </summary>
/// <param name="Roles">The purposes of the columns, as the user gave them.</param>
internal sealed record TablePlan(ColumnRoles Roles)
{
    /// <summary>The default of <see cref="MaxSmallRows"/>.</summary>
    public const int SmallTableRows = 50_000;

    /// <summary>The files; null if the caller opens the tables itself.</summary>
    public TableSource? Source { get; init; }

    public DataRuleSet Rules { get; init; } = DataRuleSet.Latest;

    public TableStages Stages { get; init; } = TableStages.Supervised;

    /// <inheritdoc cref="TableTask.ValidationSplit"/>
    public double? ValidationSplit { get; init; }

    /// <summary>The number of folds, from 2, or null. Without a <see cref="Fold"/>, all rows are then training rows.</summary>
    public int? Folds { get; init; }

    /// <summary>Whether fold 0 scores the rows that a plain job holds out. Without a <see cref="Fold"/>, all rows then train.</summary>
    public bool Refit { get; init; }

    /// <summary>Whether earlier fits give the score, so that the saved model needs no held-out rows.</summary>
    public bool IsScoredEarlier => Refit || Folds is not null;

    /// <summary>
    /// The columns that choose the scored rows of the earlier fits, or null. Unlike declared ones, they change neither the model's inputs
    /// nor its early stopping, so the scored model is trained as the saved one is.
    /// </summary>
    public SplitLeak? Leak { get; init; }

    /// <summary>The fold whose rows take the place of the test data, from 0; or null.</summary>
    public int? Fold { get; init; }

    /// <inheritdoc cref="TableTask.Seed"/>
    public long Seed { get; init; }

    /// <summary>The most rows whose keys and targets may be gathered on every rank. Tests lower it.</summary>
    public int MaxSmallRows { get; init; } = SmallTableRows;

    /// <summary>The number of rows in a window, or null for no windows.</summary>
    public int? Window { get; init; }

    /// <summary>Whether a detector scores the changes of lone counters, and holds out the end of each series that has no times.</summary>
    public bool FollowsEachSeries { get; init; }

    /// <summary>The statistics that a window adds for each number column.</summary>
    public IReadOnlyList<WindowStatistic> WindowStatistics { get; init; } = SeriesWindow.Usual;

    /// <summary>Whether rows with equal inputs are separate readings of a series, and so are not duplicates.</summary>
    public bool AreRowsDistinct { get; init; }

    /// <inheritdoc cref="TableTask.PositiveLabel"/>
    public string? PositiveLabel { get; init; }

    /// <inheritdoc cref="Target.Metric"/>
    public string? Metric { get; init; }

    /// <summary>The user's threshold, at which a <see cref="Metric"/> is measured; or null.</summary>
    public float? Threshold { get; init; }

    /// <inheritdoc cref="TableTask.Initial"/>
    public TablePreprocessor? Initial { get; init; }

    /// <summary>The target of the model that training starts from, which need not be a table's; or null.</summary>
    public Target? InitialTarget { get => field ?? Initial?.Target; init; }

    /// <summary>The forms in which the model takes numbers.</summary>
    public NumberFeatures Numbers { get; init; }

    /// <summary>Whether a regression's numbers and target are only standardized, so that a linear model is linear in them.</summary>
    public bool IsLinear { get; init; }

    /// <summary>Whether a regression's target records <see cref="Target.IsNeverNegative"/>.</summary>
    public bool FloorsAtZero { get; init; }

    public NgramUse Ngrams { get; init; }

    /// <summary>Returns whether so many rows are split and scaled without gathering them.</summary>
    public bool IsLarge(long rows) => Rules.DividesLargeTables && rows > MaxSmallRows;
}

/// <summary>The files of a job, and how to read them.</summary>
/// <param name="Data">A file, folder or pattern.</param>
/// <param name="TestData">The same for separate test data, or null.</param>
/// <param name="Reading">The options for both.</param>
internal sealed record TableSource(string Data, string? TestData, TableOptions Reading)
{
    /// <summary>Returns a text that changes whenever one of the files does.</summary>
    public string ReadVersion() => TestData is null ? DataVersion.Of(Data) : $"{DataVersion.Of(Data)}\n\n{DataVersion.Of(TestData)}";
}
