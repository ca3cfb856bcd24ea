using System.Text.Json;

namespace Skein.Workloads.Migrations;

/// <summary>Brings the <see cref="ResolvedValues"/> of an earlier release's run into today's form.</summary>
internal static class EarlierPlans
{
    /// <summary>Stands for the values of a run, a study or a coordinator of the releases up to 0.2d, which stored none.</summary>
    public const string Unrecorded = $"{Mark}={Released}";

    /// <summary>The value that says whether a run decides its readings on the evidence of whole columns.</summary>
    public const string ColumnEvidence = "column-evidence";

    /// <summary>Keeps the new trials of a study from up to 0.6.0 on the split of its earlier ones.</summary>
    public const string SplitOfStudy = "extended-refit=False";

    private const string Mark = "defaults", Released = "released";

    // Each of these decides a run's shapes, optimizer state, rows or privacy. A run that has the group but lacks the name had this value.
    private static readonly (string Group, string Name, string Value)[] Added =
    [
        ("model", ColumnEvidence, "False"),
        ("model", "checks-examples", "False"),
        ("model", "checks-geometry", "False"),
        ("model", "divides-images", "False"),
        ("model", "each-series", "False"),
        ("model", "empty-cells", "False"),
        ("model", "extended-refit", "False"),
        ("model", "fits-context", "False"),
        ("model", "floor-at-zero", "False"),
        ("model", "group-norm", "True"),
        ("model", "grows-initial-context", "False"),
        ("model", "object-pixels", "16"),
        ("model", "qsgd-feedback", "False"),
        ("model", "shared-pixel-range", "False"),
        ("model", "va-folders", "trained"),
        ("model", "whole-periods", "False"),
        ("model", "withholds-categories", "False"),
        ("privacy", "delta", "1E-05"),
        ("size", "embeddings", "0"),
        ("size", "wide-heads", "False"),
        ("federation", "compact-score", "False"),
        ("federation", "protects-samples", "False"),
        ("federation", "sized-recipe", "False"),
        ("federation", "sized-score", "False"),
    ];

    // Up to 0.6.0, these kept a rounding or a recipe that a run does not need in order to continue.
    private static readonly string[] Dropped =
    [
        "adapts-adam", "batched-clipping", "chooses-threshold", "fine-tune-onednn", "fits-warmup", "fused-bf16", "fused-operators",
        "host-rings", "ignores-cut-objects", "mlp-region", "resnet-onednn", "ring-collectives", "rounded-base", "stacked-muon",
        "step-every-push", "threaded-muon", "validates", "whole-recipe",
    ];

    /// <summary>Adds the values that a run's release did not store yet, and returns the same dictionary.</summary>
    public static Dictionary<string, string> Complete(Dictionary<string, string> stored)
    {
        bool isUnrecorded = stored.GetValueOrDefault(Mark) == Released;
        foreach ((string group, string name, string value) in Added)
        {
            if (isUnrecorded || HasGroup(group)) stored.TryAdd(name, value);
        }

        // 0.3.0 stored the rate after lowering it for --init-from and, except with Muon, after scaling it to a small --batch-size.
        if (HasGroup("recipe") && !isUnrecorded) stored.TryAdd("lowers-rate", bool.FalseString);
        if (HasGroup("rate") && stored.GetValueOrDefault("optimizer") != "muon") stored.TryAdd("scaled-from", ResolvedGroup.None);
        return stored;

        bool HasGroup(string group) => stored.ContainsKey(group + ResolvedValues.GroupSuffix);
    }

    /// <summary>Returns whether the run of a <c>job.json</c> has read its data without <see cref="ColumnEvidence"/>.</summary>
    public static bool KeepsEarlierReadings(JsonElement job)
    {
        if (!job.TryGetProperty("resolved", out JsonElement values) || values.ValueKind != JsonValueKind.Object) return true;
        return !values.TryGetProperty(ColumnEvidence, out JsonElement value) || value.ToString() != bool.TrueString;
    }

    /// <summary>Returns whether only earlier releases store a value, so that no job has a use for it.</summary>
    public static bool IsDropped(string name) => name == Mark || Dropped.Contains(name);

    /// <summary>
    /// Returns the recipes that a run may have had. Without stored values, that is the classic one with its first batch size. The job then
    /// stores its optimizer, rate and batch size like any other.
    /// </summary>
    public static ModelRecipes LimitRecipes(ModelRecipes offered, ResolvedValues values) =>
        values.FindStored(Mark) == Released ? offered with { Muon = null, Growth = null } : offered;
}
