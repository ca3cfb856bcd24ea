namespace Skein.Jobs;

// The options of --task recommend.
public sealed partial record JobSpec
{
    /// <summary>Column that identifies the user of each interaction. <see cref="Target"/> may name a column of weights.</summary>
    [JobOption(
        HelpGroup.Recommendations, Effect.Rows, "--user-column", "COLUMN", "Column that identifies the user; --target may name a weight")]
    public string? UserColumn { get; init; }

    /// <summary>Column that identifies the item of each interaction.</summary>
    [JobOption(HelpGroup.Recommendations, Effect.Rows, "--item-column", "COLUMN", "Column that identifies the item")]
    public string? ItemColumn { get; init; }

    /// <summary>Length of each user's and item's vector, from 1 to 256. Default: 128 for a small log of many items, else 64.</summary>
    [JobOption(
        HelpGroup.Recommendations, Effect.Model, "--factors", "N",
        "Length of each user's and item's vector [default: 64 or 128, by the data's size]", AtLeast = 1, AtMost = 256)]
    public int? Factors { get; init; }

    /// <summary>Number of steps of alternating least squares, 1 or more. Default: 10.</summary>
    [JobOption(
        HelpGroup.Recommendations, Effect.Limit, "--iterations", "N", "Steps of alternating least squares [default: 10]", AtLeast = 1)]
    public int? Iterations { get; init; }

    /// <summary>How much more an interaction counts than its absence: above 0, up to 10,000. Default: chosen from the data.</summary>
    [JobOption(
        HelpGroup.Recommendations, Effect.Training, "--confidence", "C",
        "How much more an interaction counts than its absence [default: chosen from the data]", Above = 0, AtMost = 10_000)]
    public double? Confidence { get; init; }

    /// <summary>L2 penalty, relative to the noise in the data: from 0.001 to 10. Default: chosen from the data.</summary>
    [JobOption(
        HelpGroup.Recommendations, Effect.Training, "--regularization", "R",
        "L2 penalty, relative to the noise [default: chosen from the data]", AtLeast = 0.001, AtMost = 10)]
    public double? Regularization { get; init; }
}
