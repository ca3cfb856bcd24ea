using System.Text.Json;
using Skein.Federated;
using Skein.Federated.Devices.Client;
using Skein.Federated.Devices.Protocol;
using Skein.Federated.Devices.Publishing;
using Skein.Federated.Devices.Scoring;
using Skein.Jobs.Federated.Results;
using Skein.Jobs.Federated.ScoreOnly;
using Skein.Jobs.Federated.Sites;

namespace Skein.Jobs.Federated.Publishing;

/// <summary>Keeps the latest published model in <c>model/</c> of a coordinator's or a site's run directory.</summary>
/// <remarks>
/// During a new run, devices still get the earlier run's published model. Edge devices get it only if one of them had contacted that run.
/// When a published model replaces the result of a site's earlier run, that run's <c>summary.json</c> becomes <c>replaced-summary.json</c>.
/// </remarks>
internal sealed class PublishedFolder(string run) : ModelSubscriber
{
    /// <summary>The folder of a final model that was not published.</summary>
    public const string WithheldName = "withheld-model";

    private const string ReplacedSummary = "replaced-summary.json";

    private readonly string log = Path.Combine(run, "published.jsonl");
    private PublishedModel? current;

    public override PublishedModel? Current => current;

    // Any other training leaves its own result in the run directory.
    protected override bool Follows => IsStanding;

    /// <summary>Replaces the model by a packed one.</summary>
    public void Install(PublishedModel model, byte[] package)
    {
        string folder = Path.Combine(run, ModelFolder.Name);
        string summary = Path.Combine(run, RunFiles.Summary);
        bool hasResult = File.Exists(summary) && EarlierPersonalModel.HasWeights(folder);
        string? described = hasResult ? EarlierPersonalModel.HashWeights(folder) : null;
        EarlierPersonalModel.Replace(run, () =>
        {
            ModelFiles.Stage(folder, [], staged => ModelPackage.Unpack(package, staged));
            PublishedResults.RemovePersonalModels(run);
        });

        // A report would show that score and epsilon for the new weights.
        bool isOutdated = hasResult && EarlierPersonalModel.HashWeights(folder) != described;
        if (isOutdated) File.Move(summary, Path.Combine(run, ReplacedSummary), overwrite: true);

        // With that file, commands would take the model for the result of an earlier run.
        File.Delete(Path.Combine(run, RunFiles.PreviousSummary));
        Record(model);
    }

    /// <summary>Records the publication of the final model, which a site has saved itself.</summary>
    public void RecordFinal()
    {
        if (IsStanding && Final is { } offer) Record(PublishedModel.Of(offer));
    }

    protected override async Task AdoptAsync(PublishedOffer offer, CoordinatorConnection coordinator, CancellationToken cancellationToken)
    {
        byte[]? package =
            await coordinator.DownloadPackageAsync([], ScoreOnlyMember.LargestModel, cancellationToken, offer.Number, PublishedFile.Folder);
        if (package is not null) Install(PublishedModel.Of(offer), package);
    }

    private void Record(PublishedModel model)
    {
        string line = JsonSerializer.Serialize(model, TrainSummary.Json);
        // A restarted process installs the latest model again.
        bool isRecorded = current is null && File.Exists(log) && File.ReadLines(log).LastOrDefault() == line;
        if (!isRecorded) DurableFile.AppendLine(log, line);
        current = model;
    }
}
