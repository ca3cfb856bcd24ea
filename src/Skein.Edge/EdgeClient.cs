using Microsoft.Extensions.Logging;
using Skein.Edge.Federation;
using Skein.Federated;
using Skein.Federated.Devices;
using Skein.Federated.Devices.Client;

namespace Skein.Edge;

/// <summary>
/// A device in federated learning that trains on ONNX Runtime, without LibTorch. The coordinator sends it the model, the preprocessing and
/// the gradient as ONNX graphs, so the program needs no model code.
/// </summary>
/// <remarks>
/// Added records, an undelivered update and the latest model are kept in the state directory, and survive a power cut at any moment.
/// <c>Add</c> is thread-safe, and works offline and while <see cref="RunAsync"/> runs.
/// A device that trains skips a published model above its <c>MemoryLimit</c> with a warning, whereas <c>FetchModelAsync</c> throws. For a
/// built-in workload, the data has a column for each feature, and the class index in <c>label</c>.
/// </remarks>
public sealed partial class EdgeClient : IDisposable
{
    private readonly FederatedClientOptions connection;
    private readonly EdgeOptions options;
    private readonly DeviceClient device;
    private readonly RecordLog records;
    private readonly DeviceModel served;
    private readonly Lock encoding = new();
    private SampleEncoder? encoder;

    /// <summary>Opens and locks the device's state directory. It does not connect yet.</summary>
    /// <param name="connection">The coordinator, the credentials, the privacy policy and the traffic limit.</param>
    /// <param name="options">The data and the other limits. Default: no file, one thread.</param>
    /// <exception cref="FederatedException">The directory is in use or damaged, or the address or a file is invalid.</exception>
    /// <exception cref="IOException">A data file cannot be read.</exception>
    /// <exception cref="InvalidDataException">A data file is not CSV.</exception>
    public EdgeClient(FederatedClientOptions connection, EdgeOptions? options = null)
    {
        ArgumentNullException.ThrowIfNull(connection);
        (this.connection, this.options) = (connection, options ??= new());
        foreach (string path in new[] { options.Data, options.TestData }.OfType<string>())
        {
            _ = Rows.ReadCsv(path, options.Encoding, batchSize: 1).Any();
        }

        served = new DeviceModel(connection.StateDirectory, LargestDownload, connection.Logger);
        device = new DeviceClient(connection with { Subscriber = served, CheckRowPrivacy = OnnxTrainer.RefuseSamplePrivacy });
        try
        {
            served.Load();
            records = new RecordLog(PathOf("records.jsonl"), connection.TimeProvider);
        }
        catch
        {
            device.Dispose();
            throw;
        }
    }

    /// <summary>
    /// The file with the latest published model that the device has received, for <see cref="EdgePredictor"/>. It is replaced atomically.
    /// Until the device has one, a training that publishes only at its end saves each round's model there, from the second round on.
    /// </summary>
    public string ModelPath => served.ModelPath;

    /// <inheritdoc cref="DeviceClient.Client"/>
    public int? Client => device.Client;

    /// <inheritdoc cref="DeviceClient.Epsilon"/>
    public double? Epsilon => device.Epsilon;

    private long LargestDownload => Math.Min(DeviceModel.LargestPackage, options.MemoryLimit ?? long.MaxValue);

    /// <summary>Stores training records, which later rounds use. They are on the disk when the call returns.</summary>
    /// <param name="rows">Each has the target and the other columns, with values as for <see cref="EdgePredictor"/>.</param>
    /// <exception cref="InvalidDataException">
    /// A record does not fit the model; none is added. Until the device has received the model it cannot check, and such a record is later
    /// skipped with a warning.
    /// </exception>
    /// <exception cref="IOException">The records cannot be written.</exception>
    public void Add(params IEnumerable<IReadOnlyDictionary<string, object?>> rows)
    {
        ArgumentNullException.ThrowIfNull(rows);
        Store([.. rows.Select(Rows.ToText)]);
    }

    /// <summary>Stores a training image of any size, which later rounds use. It is on the disk when the call returns.</summary>
    /// <remarks>
    /// It is resized as for a prediction. Until <see cref="RunAsync"/> has the model, it is stored whole, and may have at most 11 MB.
    /// </remarks>
    /// <param name="pixels">Row after row, with the channels of a pixel together: gray, RGB or RGBA.</param>
    /// <param name="height">The number of rows.</param>
    /// <param name="width">The number of columns.</param>
    /// <param name="label">The image's class.</param>
    /// <inheritdoc cref="Add(IEnumerable{IReadOnlyDictionary{string, object}})" path="/exception"/>
    public void Add(ReadOnlySpan<byte> pixels, int height, int width, string label)
    {
        PixelInput? input;
        lock (encoding) input = encoder?.Pixels;
        if (input is not null && pixels.Length > input.Height * input.Width * input.Channels)
        {
            pixels = input.Fit(pixels, height, width);
            height = input.Height;
            width = input.Width;
        }

        Store([SampleEncoder.ImageRecord(pixels, height, width, label)]);
    }

    /// <summary>
    /// Takes part in the federation until the coordinator's last round has ended, retrying while it is unreachable. After an error or a
    /// restart, call it again to resume. A device without data waits for its first record. If the coordinator begins another training,
    /// the device fetches that model and its preprocessing, and continues there.
    /// </summary>
    /// <returns>The number of rounds that accepted its update, in the latest training.</returns>
    /// <exception cref="FederatedException">
    /// The model cannot be trained without LibTorch or within the limits, the job exceeds <see cref="FederatedClientOptions.Schema"/>, or
    /// the coordinator refuses the device or stays unreachable.
    /// </exception>
    /// <exception cref="InvalidDataException">
    /// A row of a data file does not fit the model; the message names its line and column. With a schema, the device has not enrolled.
    /// </exception>
    public async Task<int> RunAsync(CancellationToken cancellationToken = default)
    {
        using var call = new ExclusiveCall(this);
        var data = new LocalData(options.Data, options.Encoding, records, connection.Logger);
        await WaitForDataAsync(data, cancellationToken).ConfigureAwait(false);
        return await device.FollowRunsAsync(run => TrainAsync(run, data, cancellationToken), cancellationToken).ConfigureAwait(false);
    }

    /// <summary>Closes the connection and unlocks the state directory. <see cref="RunAsync"/> must have ended.</summary>
    public void Dispose()
    {
        Use(null);
        records.Dispose();
        device.Dispose();
    }

    // Whatever depends on the run is created here, so that a later run gets nothing of an earlier one.
    private async Task<int> TrainAsync(FederationInfo run, LocalData data, CancellationToken cancellationToken)
    {
        Use(null);
        served.Run = run.Run;
        served.SkipsOversized = true;
        data.Words = JobSchema.Find(run)?.FindWords();
        bool holdsOut = run.EdgeHoldsOut && options.TestData is null;
        data.HoldOut = holdsOut && JobSchema.Find(run) is { } schema ? new(schema, () => device.Client!.Value, data) : null;
        await CheckFilesAsync(run, cancellationToken).ConfigureAwait(false);
        TrainingPackage package = await DownloadPackageAsync(data, cancellationToken).ConfigureAwait(false);
        SampleEncoder current = await CreateEncoderAsync(package, data, cancellationToken).ConfigureAwait(false);
        using var samples = new LocalSamples(data, current, connection.StateDirectory, package.Width);
        using var trainer = new OnnxTrainer(package, samples, options, served);
        device.CompactScorer = trainer.ScoreAsync;
        await Task.Run(() => samples.Load(options.TestData, cancellationToken), cancellationToken).ConfigureAwait(false);
        await Task.Run(() => data.CheckEmptyCells(JobSchema.ListNeverEmpty(run)), cancellationToken).ConfigureAwait(false);
        int rounds = await device.RunAsync(trainer, cancellationToken).ConfigureAwait(false);
        if (device.Statement is not null && package.Manifest.Labels.Count > 0 && !ModelThreshold.Calibrates(device.Settings))
        {
            connection.Logger.LogWarning(
                "this model's scores are not calibrated probabilities, because training with differential privacy distorts them");
        }

        return rounds;
    }

    private void Store(Dictionary<string, string?>[] added)
    {
        lock (encoding)
        {
            foreach ((int index, Dictionary<string, string?> record) in added.Index())
            {
                encoder?.Encode(Rows.Of([record], _ => $"record {index + 1}"));
            }
        }

        records.Append(added);
    }

    private void Use(SampleEncoder? next)
    {
        lock (encoding)
        {
            encoder?.Dispose();
            encoder = next;
        }
    }

    private bool HasRows(LocalData data) => records.HasRecord.IsCompleted || data.ReadFile(batchSize: 1).Any();

    private async Task WaitForDataAsync(LocalData data, CancellationToken cancellationToken)
    {
        if (HasRows(data)) return;
        connection.Logger.LogWarning("this device has no training data yet, and waits for its first record");
        try
        {
            await records.HasRecord.WaitAsync(connection.Patience, cancellationToken).ConfigureAwait(false);
        }
        catch (TimeoutException error)
        {
            throw new FederatedException("this device has no training data: name a CSV file with rows, or add records", error);
        }
    }

    // Before the device enrols, so that the others do not wait for it and its rows do not enter the column statistics.
    private async Task CheckFilesAsync(FederationInfo run, CancellationToken cancellationToken)
    {
        string[] files = [.. new[] { options.Data, options.TestData }.OfType<string>()];
        if (JobSchema.Find(run) is not { } schema) return;
        foreach (string file in files)
        {
            await Task.Run(() => FileCheck.Run(schema, file, options.Encoding, cancellationToken), cancellationToken).ConfigureAwait(false);
        }
    }

    private async Task<TrainingPackage> DownloadPackageAsync(LocalData data, CancellationToken cancellationToken)
    {
        byte[] known = served.ReadPackage();
        byte[] content = await device.DownloadPackageAsync(known, LargestDownload, () => data.ToColumns(device.Schema), cancellationToken)
            .ConfigureAwait(false);
        var package = new TrainingPackage(content, LargestDownload);
        if (content != known) DeviceFiles.Write(served.PackagePath, file => file.Write(content));
        return package;
    }

    private async Task<SampleEncoder> CreateEncoderAsync(TrainingPackage package, LocalData data, CancellationToken cancellationToken)
    {
        var created = new SampleEncoder(package, options.Threads);
        try
        {
            created.CheckInputs(device.Schema);
            if (package.Manifest.IsPositional)
            {
                IReadOnlyList<string> own = data.Read(created.PositionalColumnsOf, batchSize: 1).FirstOrDefault([]);
                var signature = ModelSignature.FromBytes(package.Read(TrainingPackage.Signature));
                created.Columns = await device.AgreeOnColumnsAsync(signature, own, cancellationToken).ConfigureAwait(false);
            }

            Use(created);
            return created;
        }
        catch
        {
            created.Dispose();
            throw;
        }
    }

    private string PathOf(string name) => Path.Combine(connection.StateDirectory, name);
}
