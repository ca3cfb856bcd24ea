using Skein.Data.Prediction;
using Skein.Federated.Devices;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Results;
using Skein.Jobs.Federated.Scoring;
using Skein.Jobs.Federated.Sites;
using Skein.Jobs.Results;
using Skein.Training.Data;
using Skein.Training.Recording;

namespace Skein.Jobs.Federated.ScoreOnly;

/// <summary>
/// Scores a coordinator's model at one site: on its test data, or else on all rows that no training has used. It changes neither the
/// site's model nor its history.
/// </summary>
internal sealed class ScoreSite(DeviceJob job, SchemaFederation task, RunClaim claim)
{
    private string checksum = "";
    private TaskScore? score;

    public async Task<DeviceResult> RunAsync(OwnFiles files, CancellationToken cancellationToken)
    {
        var whole = SiteSplit.ReadWhole(job, task, files);
        SiteHistory history = Usage.OfData(() => SiteHistory.Read(job.Options.StateDirectory));
        ReportOptions();
        using var device = new DeviceClient(job.Options);
        bool isCounted = await device.ScoreAsync(package => Answer(package, whole, history).ToVector(), cancellationToken);
        if (!isCounted || job.WasFinished)
        {
            NoticeLog.Raise(NoticeCode.FinishedFederation,
                "the coordinator's score was complete before this site answered, so today's rows are only in the site's own result");
        }

        return Conclude(device.Client!.Value);
    }

    /// <summary>Returns the reason why the model may have been trained on scored rows; null for none.</summary>
    private static Notice? FindDoubt(Selection scored, bool isTestData, RecordedRows used, bool isKnownModel)
    {
        int overlap = isTestData ? scored.Rows.Count(row => used.Contains(scored.Samples, row)) : 0;
        if (overlap > 0)
        {
            return new(NoticeCode.AlreadyTrained,
                $"an earlier training has fitted or validated on {overlap:N0} of the {Plural.Count(scored.Rows.Length, "row")} of the test "
                + "data or on their groups, so the score is too good if the model comes from it: pass newer --test-data");
        }

        if (!isKnownModel)
        {
            return new(NoticeCode.AlreadyTrained,
                "this site has no record of the rows that this model was trained on. If any are among the scored ones, the score is too "
                + "good: tell the coordinator, and pass only newer rows as --test-data");
        }

        return used.MayHaveChanged && !isTestData ? RecordedRows.ChangeWarning : null;
    }

    private ScoreAnswer Answer(byte[] package, SiteSplit whole, SiteHistory history)
    {
        using var folder = new TemporaryDirectory("skein-scored-model-");
        using var model = new ScoringModel(task, ModelPackage.Unpack(package, folder.FullPath));
        checksum = model.Checksum;

        Selection all = whole.Train;
        RecordedRows used = history.FollowUpdates((whole.Test ?? all).Samples).FindUsedRows(all.Samples);
        bool isKnownModel = history.Models.Contains(checksum);
        Selection offered = whole.Test ?? all;
        Selection scored = offered with { Rows = Array.FindAll(offered.Rows, row => !IsUsed(row)) };
        int leftOut = offered.Rows.Length - scored.Rows.Length;
        if (scored.Rows is [])
        {
            NoticeLog.Raise(NoticeCode.AlreadyTrained, "earlier runs have fitted all rows of this site, so it scores none: add rows");
            return new(model.Sum(rows: null), leftOut, DoubtfulSites: 0, Groups: 0);
        }

        if (leftOut > 0)
        {
            NoticeLog.Raise(
                NoticeCode.HeldOutRows, $"not scoring {Plural.Count(leftOut, "row")} that earlier runs have fitted or validated on");
        }

        Notice? doubt = FindDoubt(scored, whole.Test is not null, used, isKnownModel);
        if (doubt is not null) NoticeLog.Raise(doubt);
        using InMemoryDataset test = scored.Encode(model.Description);
        var rows = new SiteRows(test, null, test) { TestBlocks = scored.ListGroupBlocks() };
        score = model.Score(rows);
        int groups = RowGroups.Number(scored)?.Distinct().Count() ?? scored.Rows.Length;
        return new(model.Sum(rows), leftOut, doubt is null ? 0 : 1, Math.Min(groups, task.Schema.MinimumCount));

        // Test data may be meant for known groups, or for a model from outside the federation.
        bool IsUsed(int row) =>
            whole.Test is null ? used.Contains(all.Samples, row) : isKnownModel && used.ContainsItself(offered.Samples, row);
    }

    private void ReportOptions()
    {
        NoticeLog.Raise(NoticeCode.ScoreCaveat,
            "the coordinator only scores a model, so none is saved. This site sends exact sums over its rows, which no epsilon covers");
        if (job.Compare) ReportUnused("--compare");
        if (job.TimeColumn is not null) ReportUnused("--time-column");
        if (job.Model is not null) ReportUnused("--model");

        static void ReportUnused(string option) =>
            NoticeLog.Raise(NoticeCode.UnusedOption, $"{option} has no effect, because the coordinator only scores a model");
    }

    private DeviceResult Conclude(int client)
    {
        using RunDirectory directory = claim.Begin();
        RunResults.WriteConfiguration(directory.Writer, RunJson.ConfigurationOf(new
        {
            Coordinator = job.Options.Server,
            Site = job.Options.Name,
            Rounds = 0,
            job.Data,
            job.TestData,
            job.GroupColumn,
            job.Ignore,
            PinsSchema = job.Schema is not null,
            job.Options.Policy,
        }));
        var result = new DeviceResult(client, Samples: 0, Rounds: 0, checksum, Epsilon: null, directory.FullPath, ModelDirectory: "");
        if (score is not null) result = result.With(score);
        result = result with { Sent = SentSummary.Read(job.Options.StateDirectory), Notices = NoticeLog.All };
        RunResults.WriteSummary(directory.Writer, result);
        directory.FinishScore();
        return result;
    }
}
