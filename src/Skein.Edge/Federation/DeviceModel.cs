using System.Runtime.InteropServices;
using System.Text.Json;
using System.Text.Json.Serialization;
using Microsoft.Extensions.Logging;
using Skein.Core.Files;
using Skein.Federated;
using Skein.Federated.Devices;
using Skein.Federated.Devices.Client;
using Skein.Federated.Devices.Protocol;
using Skein.Federated.Devices.Publishing;

namespace Skein.Edge.Federation;

/// <summary>The model that a device serves, and the record of where it came from. The caller holds the folder's lock.</summary>
/// <param name="folder">The state directory.</param>
/// <param name="largest">The size limit of a download.</param>
/// <param name="logger">Receives warnings.</param>
internal sealed partial class DeviceModel(string folder, long largest, ILogger logger) : ModelSubscriber
{
    public const int LargestPackage = 1 << 30;

    private Origin origin = new();
    private int skipped;

    public string ModelPath => Path.Combine(folder, "model.onnx");

    public string PackagePath => Path.Combine(folder, "package.zip");

    public override PublishedModel? Current => File.Exists(ModelPath) ? origin.Published : null;

    /// <summary>The <see cref="FederationInfo.Run"/> that the device trains for.</summary>
    public int Run { get; set; }

    /// <summary>Whether a published model above the size limit is only a warning, as the current training's may be smaller.</summary>
    public bool SkipsOversized { get; set; }

    private string OriginPath => Path.Combine(folder, "model-origin.json");

    /// <summary>Reads the record of an earlier process.</summary>
    public void Load()
    {
        if (!File.Exists(OriginPath)) return;
        try
        {
            origin = JsonSerializer.Deserialize(BoundedFile.ReadAllBytes(OriginPath), OriginJson.Default.Origin) ?? new();
        }
        catch (JsonException)
        {
            // The model stays until the published one has been fetched again.
        }
    }

    /// <summary>Returns the stored training package, or an empty array.</summary>
    public byte[] ReadPackage() => File.Exists(PackagePath) ? BoundedFile.ReadAllBytes(PackagePath, LargestPackage) : [];

    /// <summary>Saves a round's model if the device has no other, and its training publishes nothing before the end.</summary>
    public void SaveProvisional(Func<byte[]> export)
    {
        bool isProvisional = origin.ProvisionalRun == Run;
        if (IsStanding || (File.Exists(ModelPath) && !isProvisional)) return;
        if (!isProvisional) Record(new(ProvisionalRun: Run));
        DeviceFiles.Write(ModelPath, file => file.Write(export()));
    }

    /// <summary>Saves a training's final model, unless the coordinator has withheld it in favour of one that the device has.</summary>
    public void SaveFinal(Func<byte[]> export)
    {
        if (IsFinalWithheld && File.Exists(ModelPath)) return;
        Save(export(), FinalSettings, Final is { } offer ? PublishedModel.Of(offer) : Current);
    }

    protected override async Task AdoptAsync(PublishedOffer offer, CoordinatorConnection coordinator, CancellationToken cancellationToken)
    {
        if (SkipsOversized && offer.Number == skipped) return;
        try
        {
            await InstallAsync(offer, coordinator, cancellationToken).ConfigureAwait(false);
        }
        catch (Exception error) when (SkipsOversized && error.InnerException is SizeLimitException)
        {
            skipped = offer.Number;
            logger.LogWarning("this device skips published model {Number}, which exceeds MemoryLimit: {Reason}", skipped, error.Message);
        }
    }

    private async Task InstallAsync(PublishedOffer offer, CoordinatorConnection coordinator, CancellationToken cancellationToken)
    {
        byte[] known = ReadPackage();
        if (await DownloadAsync(known, PublishedFile.TrainingPackage).ConfigureAwait(false) is not { } archive) return;
        var package = new TrainingPackage(archive, largest);
        if (archive != known) DeviceFiles.Write(PackagePath, file => file.Write(archive));
        if (await DownloadAsync([], PublishedFile.Parameters).ConfigureAwait(false) is not { } parameters) return;
        if (CoordinatorConnection.HashOf(parameters) != offer.Model || parameters.Length != (long)sizeof(float) * package.Length)
        {
            throw new FederatedException($"published model {offer.Number} is damaged at the coordinator, so this device keeps its model");
        }

        byte[] model = package.ModelWith(MemoryMarshal.Cast<byte, float>(parameters));
        Save(model, [.. offer.Settings, .. offer.Calibration], PublishedModel.Of(offer));

        Task<byte[]?> DownloadAsync(byte[] stored, PublishedFile file) =>
            coordinator.DownloadPackageAsync(stored, largest, cancellationToken, offer.Number, file);
    }

    // After a power cut between the two writes, the device fetches the model again.
    private void Save(byte[] model, double[] settings, PublishedModel? published)
    {
        DeviceFiles.Write(ModelPath, file => file.Write(ModelThreshold.Apply(model, settings)));
        Record(new(published));
    }

    private void Record(Origin next)
    {
        DeviceFiles.Write(OriginPath, file => JsonSerializer.Serialize(file, next, OriginJson.Default.Origin));
        origin = next;
    }

    /// <summary>Both are null for a model whose origin is not recorded.</summary>
    private sealed record Origin(PublishedModel? Published = null, int? ProvisionalRun = null);

    [JsonSourceGenerationOptions(PropertyNamingPolicy = JsonKnownNamingPolicy.SnakeCaseLower)]
    [JsonSerializable(typeof(Origin))]
    private sealed partial class OriginJson : JsonSerializerContext;
}
