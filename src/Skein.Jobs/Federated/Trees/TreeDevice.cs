using Microsoft.Extensions.Logging;
using Skein.Collectives;
using Skein.Federated;
using Skein.Federated.Devices;
using Skein.Workloads;
using Skein.Workloads.Trees;

namespace Skein.Jobs;

/// <summary>Grows and scores trees as one site of a federation. It owns none of its arguments.</summary>
internal sealed class TreeDevice(FederatedClientOptions options, SchemaTask task, DeviceData data)
{
    private readonly TreeModel model = (TreeModel)data.Model;
    private readonly PooledScoring scoring = new(task, data.Description);
    private int rounds;

    /// <summary>Takes part until the training has ended, and leaves the trees in the data's model.</summary>
    /// <returns>The device's number, the rounds that this process took part in, and the description to save.</returns>
    /// <exception cref="FederatedException">The training has ended before its first tree.</exception>
    public async Task<(int Client, int Rounds, ModelDescription Description)> RunAsync(CancellationToken cancellationToken)
    {
        using var device = new DeviceClient(options with { ReceiveWindow = SiteClient.Window });
        string settings = task.Description + SchemaTask.TextOf(data.Description).ReplaceLineEndings("\n");
        TreeRecord[] records = [.. (await device.RunAsSiteAsync(settings, Work, cancellationToken)).Select(TreeFederation.Parse)];
        if (records.Length == 0) throw new FederatedException("too few sites remained to grow a tree; the coordinator's log names them");
        List<Tree> trees = [];
        foreach (TreeRecord record in records) record.Round?.AddTo(trees, model);
        if (records[^1].Calibration is { } total) return (device.Client!.Value, rounds, scoring.DescribeFrom(total));
        NoticeLog.Raise(NoticeCode.AbsentSite,
            $"training ended early, after {records.Length} rounds, because too few sites remained; the coordinator's result names them");
        return (device.Client!.Value, rounds, data.Description);
    }

    private void Work(SiteClient site)
    {
        // Stopping by a metric would exchange the predictions and labels of single rows, and histograms have no noise.
        if (model.Target.Metric is not null || task.Privacy is not null)
        {
            throw new FederatedException("the coordinator asks for trees with a metric or with noise: use the same version of Skein");
        }

        var sums = new SiteSums(values => site.SumAsync(values).Block());
        SharedRound[] earlier = [.. site.Records.Select(static record => TreeFederation.Parse(record).Round).OfType<SharedRound>()];
        TreeRows stopping = data.Validation is { } heldOut ? new(heldOut) : new(data.Train, []);
        foreach (SharedRound round in SharedRound.Grow(model, new(data.Train), stopping, TreeFederation.SettingsOf(task), sums, earlier))
        {
            site.StoreAsync(TreeFederation.Serialize(new(round)), isLast: false).Block();
            rounds++;
            options.Logger.LogInformation("round {Round}: loss {Loss:0.0000} over all sites", site.Records.Count, round.Loss);
        }

        long[] calibration = scoring.CountCalibration(model, data.Rows);
        sums.Sum(calibration);
        long[] score = scoring.CountScore(model, data.Rows, scoring.Calibrate(calibration));
        sums.Sum(score);
        site.StoreAsync(TreeFederation.Serialize(new(null, calibration, score)), isLast: true).Block();
    }
}
