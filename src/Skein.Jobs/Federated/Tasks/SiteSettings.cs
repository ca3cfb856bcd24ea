using System.Text.Json.Serialization;
using Skein.Federated.Privacy;
using Skein.Jobs.Federated.ScoreOnly;
using Skein.Jobs.Federated.Scoring;

namespace Skein.Jobs.Federated.Tasks;

/// <summary>The options that a coordinator publishes beside its schema. <see cref="FederatedJob"/> documents them.</summary>
internal sealed record SiteSettings(
    PrivacyScope? Privacy = null, string? GroupColumn = null, string? TimeColumn = null, float? Threshold = null, int? Trees = null,
    IReadOnlyList<string>? TreeOptions = null, long TreeSeed = 0)
{
    // A stored federation pins the text of its settings, so later ones appear only when they are used.
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    public bool Refit { get; init; }

    /// <summary>With <c>--init-from</c>, a learner's packed model, or the checksum of a network; otherwise null.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public string? Initial { get; init; }

    /// <summary>In a run that only scores, the SHA-256 of its <see cref="ModelPackage"/>; otherwise null.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public string? Scored { get; init; }

    /// <summary>The random changes to training images; null for none.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public string? Augment { get; init; }

    /// <inheritdoc cref="PartyFile.FitsWhiteLevel"/>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    public bool FitsWhiteLevel { get; init; }

    /// <summary>Whether the <see cref="BrierScore"/> chooses the round, and not the training's loss.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    public bool ChoosesByBrierScore { get; init; }

    /// <summary>The scaling of an initial image model, if it is not the federation's; otherwise null.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public PixelScaling? Pixels { get; init; }

    /// <summary>The layers of an initial detector; otherwise null.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public ModelArchitecture? Architecture { get; init; }

    /// <summary>Whether a detector keeps the proportions of images.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    public bool PadsImages { get; init; }

    /// <summary>The pixel range of all sites, if it is not the schema's; otherwise null.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public string? PixelRange { get; init; }

    /// <summary>The inputs that the schema calls never empty; null for none.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public IReadOnlyList<string>? NeverEmpty { get; init; }

    public static SiteSettings Of(FederatedJob job) =>
        new(job.Privacy.Scope, job.GroupColumn, job.TimeColumn, job.Threshold, job.Trees, job.TreeOptions, job.GrowsTrees ? job.Seed : 0)
        {
            Refit = job.Refit,
            Augment = job.Augment,
        };

    /// <summary>Adds the defaults of images. Under differential privacy, no image may decide how the others are scaled.</summary>
    public SiteSettings WithImageDefaults(ResolvedGroup resolved)
    {
        if (Privacy is not null) return this with { Augment = Augment ?? "none" };
        string usual = resolved.Choose("augment", "shift");
        return this with { Augment = Augment ?? usual, FitsWhiteLevel = true, ChoosesByBrierScore = true };
    }

    public TaskOptions ApplyTo(TaskOptions options) => options with
    {
        GroupColumn = GroupColumn,
        TimeColumn = TimeColumn,
        Threshold = Threshold,
        Augment = Augment,
        Trees = Trees,
        TreeOption = TreeOptions ?? [],
        Seed = TreeSeed,
    };
}
