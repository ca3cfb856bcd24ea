using Skein.Workloads.Tables.Streaming;

namespace Skein.Workloads.Blending;

/// <summary>The candidates of a job's blend with their settings, which the run stores and repeats. Immutable.</summary>
/// <param name="Candidates">The candidates in the order of fitting.</param>
/// <param name="Size">The fits for which the settings were chosen.</param>
internal sealed record BlendRecipe(Candidate[] Candidates, FitSize Size)
{
    /// <summary>Returns the stored recipe or else the default, and records it.</summary>
    /// <exception cref="ArgumentException">A stored value is invalid.</exception>
    public static BlendRecipe Choose(EncodedTable table, TaskOptions options)
    {
        TablePreprocessor preprocessor = table.Preprocessor;
        FitSize size = BlendSplits.PredictSize(table, options);
        ResolvedGroup resolved = options.Resolved.Open("blend", ListConditions(preprocessor, size));
        string[] names = resolved.ChooseList("members", Candidate.Choose(preprocessor).Select(static one => one.Name));
        // New data may rule out a stored member.
        Candidate[] members = [.. names.Distinct().Select(Find).Where(candidate => candidate.WhyNot(preprocessor) is null)];
        if (members is []) throw new ArgumentException("'resolved' has no 'members' that suit this table: remove that value");
        return new(Array.ConvertAll(members, Resolve), size);

        Candidate Resolve(Candidate candidate)
        {
            // A member that continues an earlier one has its sizes.
            Candidate? earlier = options.Initial is { } initial ? BlendFiles.FindCandidate(initial.Description, candidate.Name) : null;
            Candidate sized = earlier ?? candidate.WithSizes(candidate.ChooseSizes(resolved, preprocessor));
            return sized.Resolve(resolved, preprocessor, size);
        }
    }

    /// <summary>Returns one of the <see cref="Candidates"/> with the settings for a fit.</summary>
    /// <remarks>A table with too few groups to fold derives them from its split.</remarks>
    public Candidate Configure(Candidate candidate, TablePreprocessor preprocessor, FitSize actual)
    {
        bool hasSettings = actual.IsFold == Size.IsFold;
        return hasSettings ? candidate : candidate.Resolve(ResolvedGroup.CreateEmpty(), preprocessor, actual);
    }

    // With other values of these, a stored recipe is that of another problem.
    private static string[] ListConditions(TablePreprocessor preprocessor, FitSize size) =>
    [
        size.IsFold ? "folds" : "split", preprocessor.Target.Name, $"{preprocessor.Target.Labels.Count}",
        .. preprocessor.Columns.Select(static column => $"{column.Name}:{column.Type}"),
    ];

    private static Candidate Find(string name) => Candidate.All.FirstOrDefault(candidate => candidate.Name == name)
        ?? throw new ArgumentException($"'resolved' has the unknown member '{name}': correct or remove 'members'");
}

/// <summary>What the default settings of a member's fit depend on.</summary>
/// <param name="Rows">The number of training rows.</param>
/// <param name="IsFold">Whether the member is averaged with those of other folds.</param>
internal readonly record struct FitSize(int Rows, bool IsFold);
