using Skein.Workloads.Migrations;

namespace Skein.Jobs.Migrations;

/// <summary>Fills in the resolved values of a run under data rules 1 to 5, whose releases stored none.</summary>
internal static class ValuesOfRules
{
    // The state of a recommender has this width, and that of a blend lists its members in this order.
    private const string UpToRules2 = "factors=64,members=linear/trees/deep-trees/mlp";

    // A coordinator's state pins the options of its trees.
    private const string UpToRules4 = "tree-leaves=31,tree-bins=255";

    /// <summary>Returns the text of the values; null for a run that stores its own.</summary>
    public static string? Find(int? rules) => rules switch
    {
        <= 2 => $"{EarlierPlans.Unrecorded},{UpToRules4},{UpToRules2}",
        <= 4 => $"{EarlierPlans.Unrecorded},{UpToRules4}",
        5 => EarlierPlans.Unrecorded,
        _ => null,
    };
}
