using Skein.Data.Migrations;
using Skein.Data.Preprocessing.Decisions;

namespace Skein.Data.Preprocessing.Splitting;

/// <summary>The options of a split, for data of any kind.</summary>
/// <param name="Unit">The noun for a sample, such as <c>image</c>.</param>
/// <param name="Notices">Takes the findings.</param>
internal sealed record SplitRequest(string Unit, List<Notice> Notices)
{
    /// <summary>The value of <c>--validation-split</c>, or null.</summary>
    public double? Share { get; init; }

    public long Seed { get; init; }

    /// <summary>The value of <c>--group-column</c>, or null.</summary>
    public string? GroupColumn { get; init; }

    /// <summary>
    /// Whether the samples are a corpus. It has no classes, so its order takes their place: files and languages follow each other. It is
    /// also validated often, so its validation split must stay near the planned size.
    /// </summary>
    public bool IsCorpus { get; init; }

    /// <summary>The ranks that each hold consecutive samples.</summary>
    public ReadingGroup Ranks { get; init; } = ReadingGroup.Alone;

    public DataRuleSet Rules { get; init; } = DataRuleSet.Latest;

    /// <summary>Those of the run whose samples are split; null if no run stores the split.</summary>
    public RunDecisions? Decisions { get; init; }

    /// <summary>The checks of the declared groups; null if there are none.</summary>
    public DeclaredGroups? Groups => GroupColumn is null ? null : new(GroupColumn, Unit, Ranks, Notices);

    /// <summary>Returns the roles that the run has stored for these samples, or else draws and stores them. Collective.</summary>
    /// <param name="samples">The samples of the training files.</param>
    /// <param name="validation">Those of the validation files, or null.</param>
    /// <param name="hasTest">Whether separate samples give the score.</param>
    /// <param name="draw">Decides the roles.</param>
    public RowRole[] FindOrDraw(SampleKeys samples, SampleKeys? validation, bool hasTest, Func<RowRole[]> draw)
    {
        if (Decisions is null) return draw();
        ulong[] labels = Array.ConvertAll(samples.Labels, static label => (ulong)label);
        ulong[] origins = samples.Origins ?? new ulong[samples.Count];
        string digest = OrderedDigest.Compute(Ranks, samples.Contents, labels, samples.Groups, origins, validation?.Contents ?? []);
        return Decisions.Assign("samples", hasTest ? $"{digest} test" : digest, samples.Count, Ranks, Notices, draw);
    }
}

/// <summary>How much the <see cref="Splitter"/> draws. A null share is not drawn.</summary>
/// <param name="Test">The share of all samples that gives the reported score.</param>
/// <param name="Validation">The share of the others that only guides the training.</param>
internal readonly record struct HeldOutShares(double? Test, double? Validation);
