using System.Security.Cryptography;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Stages;

namespace Skein.Data.Preprocessing.Decisions;

/// <summary>All that the stages have decided about a table. <see cref="DecidedTables"/> records and follows it. Immutable.</summary>
internal sealed record TableDecisions : Decision
{
    /// <summary>Its name in <see cref="RunDecisions"/>.</summary>
    public const string Name = "table";

    /// <summary>The build of the code that reads and decides in this process.</summary>
    public static string ThisBuild { get; } = $"{typeof(Table).Module.ModuleVersionId} {typeof(TableReading).Module.ModuleVersionId}";

    /// <summary>The digest of the test data; empty without any.</summary>
    public required string TestDigest { get; init; }

    /// <summary>The build that has decided. Only the cache of encoded rows depends on it.</summary>
    public required string Build { get; init; }

    /// <summary>The <see cref="PlanDigest"/> under which that build has decided.</summary>
    public required string Plan { get; init; }

    /// <summary>The names of all columns of the files, sorted.</summary>
    public required string[] ColumnNames { get; init; }

    /// <summary>The <see cref="TableProfile.Reading"/>.</summary>
    public required JsonNode Reading { get; init; }

    /// <summary>The <see cref="TableDraft.Roles"/>, which name the columns that split the rows.</summary>
    public required ColumnRoles Roles { get; init; }

    /// <summary>The <see cref="TableProfile.Rows"/>.</summary>
    public required long Rows { get; init; }

    /// <summary>The <see cref="TableProfile.Columns"/>, with their final types.</summary>
    public required IReadOnlyList<ColumnProfile> Columns { get; init; }

    /// <summary>The <see cref="TableDraft.Inputs"/> as the split has read them. Later stages may have changed their types.</summary>
    public required IReadOnlyList<ColumnProfile> Inputs { get; init; }

    /// <inheritdoc cref="TableDraft.ClassRows"/>
    public required long[] ClassRows { get; init; }

    /// <inheritdoc cref="TablePlan.Refit"/>
    public required bool Refit { get; init; }

    /// <inheritdoc cref="TablePlan.Leak"/>
    public SplitLeak? Leak { get; init; }

    /// <summary>The leak that the checks have found in this split, which is random; or null.</summary>
    public SplitLeak? FoundLeak { get; init; }

    /// <summary>The role of each row that has a target; null if they are too many.</summary>
    public required PackedRoles? Split { get; init; }

    /// <summary>For each fold, or for a refit's scored fit, its test rows among the training rows; empty if they are too many.</summary>
    public required PackedRoles[] Folds { get; init; }

    /// <summary>The target, with its classes or its scale.</summary>
    public required Target Target { get; init; }

    /// <summary>The <see cref="TablePreprocessor"/>; null for texts, which a pretrained tokenizer encodes.</summary>
    public required JsonObject? Preprocessing { get; init; }

    /// <summary>The reading that a model without <see cref="Preprocessing"/> records; otherwise null.</summary>
    public required JsonNode? ModelReading { get; init; }

    /// <summary>The units of the weights; null if the rows have none.</summary>
    public required MeanWeights? Weights { get; init; }

    /// <summary>The findings of all stages.</summary>
    public required Notice[] Notices { get; init; }

    /// <summary>
    /// Returns the part of a cache key that stands for a fit's stored decisions. It is empty if this build and plan would decide the same,
    /// so that a resume finds the rows that its run has cached.
    /// </summary>
    public static string DescribeForCache(RunDecisions? decisions, string planDigest)
    {
        TableDecisions? ofFit = decisions?.Find<TableDecisions>(Name);
        TableDecisions? ofJob = decisions?.OfJob?.Find<TableDecisions>(Name);
        bool wouldFitDecideSame = ofFit is null || (ofFit.Build == ThisBuild && ofFit.Plan == planDigest);
        bool wouldJobDecideSame = ofJob is null || ofJob.Build == ThisBuild;
        return (wouldFitDecideSame ? "" : ofFit!.ComputeHash()) + (wouldJobDecideSame ? "" : ofJob!.ComputeHash());
    }

    private string ComputeHash() => Convert.ToHexStringLower(SHA256.HashData(JsonSerializer.SerializeToUtf8Bytes(this, RunDecisions.Json)));
}

/// <summary>The test rows that a job has chosen for the fold that is being prepared, among the usable rows.</summary>
internal sealed record FoldRows(PackedRoles Roles);
