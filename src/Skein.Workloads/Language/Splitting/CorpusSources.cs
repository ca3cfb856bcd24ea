using Skein.Data.Tables;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Migrations;

namespace Skein.Workloads.Language.Splitting;

/// <summary>The files of a language model's splits. A held-out split without files is null.</summary>
internal sealed record CorpusSources(CorpusFiles Training, CorpusFiles? Validation, CorpusFiles? Test)
{
    // A large corpus is validated many times, so its validation split is smaller than its test split.
    private const int TestTokensPerValidationToken = 8;

    /// <summary>Sorts a job's files by their names and by its test data, which may be null.</summary>
    public static CorpusSources Choose(CorpusFiles data, CorpusFiles? testData, SplitRequest request)
    {
        if (!request.Rules.SharesHoldOut) return ReleasedCorpusSplit.ChooseSources(data, testData, request);
        if (testData?.Name == data.Name) return new(data, Validation: null, testData);
        testData = testData?.Keep(CreateSources(testData, request).ChooseScored(testData.Files), testData.Name);
        SplitSides<DataFile> sides = CreateSources(data, request).Choose(data.Files, testData?.Files, request.Share);
        sides = sides.EnsureScored();
        return new(data.Keep(sides.Training, data.Name), OpenNamed(sides.Validation), testData ?? OpenNamed(sides.Test));

        CorpusFiles? OpenNamed(DataFile[] files) => files is [] ? null : data.Keep(files, SplitFiles.NameOf(files));
    }

    /// <summary>Returns the rules that sort the files of a corpus into splits.</summary>
    public static SplitSources<DataFile> CreateSources(CorpusFiles corpus, SplitRequest request)
    {
        // Among many documents with other titles, training-plan.md and blood-test.md are no splits.
        RowRole?[] named = Array.ConvertAll(corpus.Files, static file => SplitFiles.RoleOf(file, anywhere: true));
        bool areTitles = corpus.IsText && 2 * named.Count(static role => role is null) > named.Length;
        bool hasTraining = named.Contains(RowRole.Training) && !areTitles;
        return SplitFiles.CreateSources(corpus.Files, hasTraining, request.Notices);
    }

    /// <summary>Says how the test samples are chosen.</summary>
    public HeldOutRows DescribeHeldOut(bool isPlainText, SplitRequest request)
    {
        if (isPlainText && Test is null && !request.Rules.SharesHoldOut) return new("time", GroupColumn: null);
        return HeldOutRows.Of(new() { GroupColumn = request.GroupColumn }, hasTestData: Test is not null);
    }

    /// <summary>Returns the shares to draw for the splits without files. By default, no more is held out than is worth scoring.</summary>
    /// <param name="tokens">The length of the training files.</param>
    /// <param name="validates">Whether the job needs a validation split.</param>
    /// <param name="request">The options.</param>
    /// <param name="maxScored">See <see cref="CorpusOptions.MaxScoredTokens"/>.</param>
    public HeldOutShares PlanShares(long tokens, bool validates, SplitRequest request, double maxScored)
    {
        double tested = Math.Min(HoldOut.DefaultShare, maxScored / tokens);
        double validated = Math.Min(HoldOut.DefaultShare, maxScored / TestTokensPerValidationToken / tokens);
        if (!request.Rules.SharesHoldOut) tested = HoldOut.DefaultShare;
        else if (Test is not null) validated = request.Share ?? validated;
        return new(Test is null ? request.Share ?? tested : null, validates && Validation is null ? validated : null);
    }
}
