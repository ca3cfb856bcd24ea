using System.Numerics.Tensors;
using System.Runtime.InteropServices;
using Grpc.Core;
using Microsoft.Extensions.Logging;
using Skein.Federated.Devices.Updates;
using Skein.Training;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>Takes updates from devices: what it has accepted is durable, and counts once. Thread-safe.</summary>
/// <remarks>
/// An update that arrives after its round is dropped, except with <c>fedbuff</c>. One that is NaN, too large or corrupt is rejected with a
/// logged reason, and its site exits. Training pauses while the state cannot be saved, as with a full disk or a database that is down.
/// </remarks>
internal sealed class UpdateReceiver(
    IGrainFactory grains, TrainingWatch watch, CoordinatorStore store, Uploads uploads, Aggregation aggregation, BranchSum branch,
    FederatedServerOptions options)
{
    private const int MaxMetrics = 4096, LongestMetricName = 64;

    private static readonly TimeSpan LongestWait = TimeSpan.FromSeconds(10);

    private volatile string? problem;

    // In memory only the sum has to last.
    private bool KeepsUpdates => store.OutlivesProcess || !aggregation.NeedsSumAlone;

    private ITrainingGrain Training => grains.GetGrain<ITrainingGrain>(options.Run);

    /// <summary>Says whether an update counts already, how much of it is there, or that it comes too late.</summary>
    public async Task<UpdateReply> AnnounceAsync(int client, Update update)
    {
        // Hidden numbers have 64 bits, and a weight behind them.
        int length = aggregation.FirstModel.Length;
        long bytes = options.SecureAggregation ? sizeof(long) * (length + 1L)
            : options.Compression is { } method ? CompressedVector.LargestLength(method, length, aggregation.Statistics)
            : sizeof(float) * (long)length;
        if (update.Bytes != bytes && !(options.Compression is not null && update.Bytes > 0 && update.Bytes < bytes))
        {
            throw Refusal($"an update of {update.Bytes} bytes was announced, but an update of this model has {bytes}");
        }

        if (!IsHash(update.Hash)) throw Refusal("the update's hash must have 64 hexadecimal digits");
        IDeviceGrain device = grains.GetGrain<IDeviceGrain>(client);
        if (await device.UpdateOfAsync(update.Round).ConfigureAwait(false) is { } before
            && await CountAgainAsync(client, device, before).ConfigureAwait(false) is { } again)
        {
            return ReplyTo(again);
        }

        TrainingView view = watch.Current;
        // This process may hear of the round later than the device, which has begun it elsewhere.
        if (view.Open?.Number != update.Round) view = await Training.FollowAsync(-1).ConfigureAwait(false);
        if (view.Open is { } round && round.Number == update.Round && round.Model == update.Model)
        {
            CheckMember(client, round);
            return new UpdateReply { Offset = uploads.LengthOf(client, update) };
        }

        if (aggregation.BufferSize is not null && !view.IsTrained && update.Round > 0 && update.Round <= view.Rounds)
        {
            return new UpdateReply { Offset = uploads.LengthOf(client, update) };
        }

        await Training.ArriveLateAsync(client).ConfigureAwait(false);
        return new UpdateReply { Outcome = UpdateReply.Types.Outcome.Late };
    }

    /// <summary>Takes an update, or as much of it as comes.</summary>
    public async Task<UpdateReply> ReceiveAsync(int client, IAsyncStreamReader<UploadPart> parts, CancellationToken cancellationToken)
    {
        try
        {
            return await ReadAsync(client, parts, cancellationToken).ConfigureAwait(false);
        }
        catch (IOException error) when (!cancellationToken.IsCancellationRequested)
        {
            if (error.Message != problem) options.Logger.LogError("cannot store updates, and devices will retry: {Reason}", error.Message);
            problem = error.Message;
            throw new RpcException(new Status(StatusCode.Unavailable, "the coordinator cannot store the update now"));
        }
    }

    /// <summary>Tells whether it is a SHA-256 in lower-case hexadecimal.</summary>
    public static bool IsHash(string text) => text.Length == 64 && text.All(char.IsAsciiHexDigitLower);

    /// <summary>Returns what a device is told that asks for something senseless.</summary>
    public static RpcException Refusal(string reason) => new(new Status(StatusCode.InvalidArgument, reason));

    /// <summary>Reads what a device says of a model; null for nothing, or what makes no sense.</summary>
    public static EvaluationReport? ToReport(Evaluation? evaluation) =>
        evaluation is { Samples: > 0, Accuracy: >= 0 and <= 1 } && double.IsFinite(evaluation.Loss)
            ? new EvaluationReport(evaluation.Loss, evaluation.HasAccuracy ? evaluation.Accuracy : null, evaluation.Samples)
            {
                Metrics = evaluation.Metrics.Where(static one => one.Key.Length <= LongestMetricName && double.IsFinite(one.Value))
                    .Take(MaxMetrics).ToDictionary(),
            }
            : null;

    private async Task<UpdateReply> ReadAsync(int client, IAsyncStreamReader<UploadPart> parts, CancellationToken cancellationToken)
    {
        bool isEmpty = !await MoveNextAsync(parts, cancellationToken).ConfigureAwait(false);
        if (isEmpty || parts.Current.Update is not { } update)
        {
            throw Refusal("the first part of an upload must describe the update");
        }

        UpdateReply reply = await AnnounceAsync(client, update).ConfigureAwait(false);
        if (reply.Outcome != UpdateReply.Types.Outcome.Incomplete) return reply;
        using Stream file = uploads.Open(client, update);
        if (parts.Current.Offset == 0) file.SetLength(0);
        if (file.Length != parts.Current.Offset)
        {
            throw new RpcException(new Status(
                StatusCode.Aborted, $"the upload resumes at offset {file.Length}, not at {parts.Current.Offset}"));
        }

        var transfer = new Transfer(client, update.Model, IsUpload: true);
        var progress = new TransferProgress(Training, transfer);
        do
        {
            ReadOnlyMemory<byte> content = parts.Current.Content.Memory;
            if (content.Length > update.Bytes - file.Length) throw Refusal("the upload is longer than announced");
            await file.WriteAsync(content, cancellationToken).ConfigureAwait(false);
            await progress.ReportAsync(file.Length).ConfigureAwait(false);
        }
        while (await MoveNextAsync(parts, cancellationToken).ConfigureAwait(false));
        if (file.Length == update.Bytes) return await AcceptAsync(client, update, file).ConfigureAwait(false);

        // A piece may take too little time for a periodic report.
        await Training.ProgressAsync(transfer, file.Length).ConfigureAwait(false);
        return new UpdateReply { Offset = file.Length };
    }

    // A device that leaves during its upload must not be reported as a failure of the storage.
    private static async Task<bool> MoveNextAsync(IAsyncStreamReader<UploadPart> parts, CancellationToken cancellationToken)
    {
        try
        {
            return await parts.MoveNext(cancellationToken).ConfigureAwait(false);
        }
        catch (IOException)
        {
            throw new RpcException(new Status(StatusCode.Unavailable, "the upload was interrupted"));
        }
    }

    /// <summary>Checks what has come, and brings it to the disk before anybody counts on it.</summary>
    private async Task<UpdateReply> AcceptAsync(int client, Update update, Stream file)
    {
        IDeviceGrain device = grains.GetGrain<IDeviceGrain>(client);
        var kept = new DeviceUpdate(
            update.Round, update.Hash, update.Samples, update.Steps, update.LearningRate, update.Loss, ToReport(update.Evaluation))
        {
            Bytes = update.Bytes,
            MaxWeight = options.MaxClientWeight,
        };
        ReadOnlyMemory<byte> content = await Uploads.ContentOfAsync(file).ConfigureAwait(false);
        uploads.Delete(client);
        string hash = CoordinatorStore.HashOf(content.Span);
        if (hash != update.Hash) throw Refusal($"the upload has the hash {hash}, but {update.Hash} was announced");
        try
        {
            if (options.Compression is { } method)
            {
                float[] change = CompressedVector.Decode(method, content.Span, aggregation.FirstModel.Length, aggregation.Statistics);
                content = MemoryMarshal.AsBytes(change.AsSpan()).ToArray();
            }

            // What is hidden looks like random numbers, whatever it is.
            ReadOnlySpan<float> values = options.SecureAggregation ? [0] : MemoryMarshal.Cast<byte, float>(content.Span);
            float norm = TensorPrimitives.Norm(values);
            Check(client, update, values, norm);
            kept = kept with { Norm = norm };
        }
        catch (Exception error) when (error is ArgumentException or InvalidDataException)
        {
            // The round does not wait for this client any longer.
            await Training.ArriveAsync(client, kept with { Hash = null }, branch.Name).ConfigureAwait(false);
            throw Refusal(error.Message);
        }

        if (KeepsUpdates) await store.WriteAsync(kept.NameFor(client), content).ConfigureAwait(false);
        Arrival arrival = await CountAsync(client, device, kept).ConfigureAwait(false);
        if (aggregation.NeedsSumAlone && arrival == Arrival.New)
        {
            branch.Add(update.Round, client, MemoryMarshal.Cast<byte, float>(content.Span), kept.Weight);
        }

        return ReplyTo(arrival);
    }

    /// <summary>
    /// Sees to it that an update counts which has come before: whoever took it may have ended before the training counted it.
    /// </summary>
    /// <returns>Null where it has to be sent again.</returns>
    private async Task<Arrival?> CountAgainAsync(int client, IDeviceGrain device, DeviceUpdate update)
    {
        if (update.Hash is null) return Arrival.Late;
        bool isIn = await Training.RoundsAsync(update.Round - 1, max: 1).ConfigureAwait(false) is [{ Round: var over }, ..]
            && over.Members.Contains(client) && !over.Dropped.Contains(client);
        return isIn ? Arrival.Known : KeepsUpdates ? await CountAsync(client, device, update).ConfigureAwait(false) : null;
    }

    /// <summary>Makes an update a part of its round, or of the open one where old updates count.</summary>
    private async Task<Arrival> CountAsync(int client, IDeviceGrain device, DeviceUpdate update)
    {
        TrainingView view = watch.Current;
        while (true)
        {
            if (aggregation.BufferSize is not null)
            {
                while (view is { Open: null, IsTrained: false }) view = await WaitAsync(view).ConfigureAwait(false);
                if (view.Open is { } round)
                {
                    CheckMember(client, round);
                    update = update with { Round = round.Number, Staleness = round.Number - update.Begun };
                }
            }

            Arrival arrival = await Training.ArriveAsync(client, update, branch.Name).ConfigureAwait(false);
            if (arrival != Arrival.Late) return arrival;
            if (aggregation.BufferSize is null || view.IsTrained) break;
            // That round has just ended, and the next one begins soon.
            view = await WaitAsync(view).ConfigureAwait(false);
        }

        // It is late also when it comes again.
        await device.KeepAsync(update with { Hash = null }).ConfigureAwait(false);
        await store.DeleteAsync(update.NameFor(client)).ConfigureAwait(false);
        return Arrival.Late;

        Task<TrainingView> WaitAsync(TrainingView seen) => watch.NextAsync(seen, LongestWait, watch.Ending);
    }

    private static UpdateReply ReplyTo(Arrival arrival) => new()
    {
        Outcome = arrival == Arrival.Late ? UpdateReply.Types.Outcome.Late : UpdateReply.Types.Outcome.Accepted,
    };

    private static void CheckMember(int client, OpenRound round)
    {
        if (Array.BinarySearch(round.Clients, client) < 0) throw Refusal($"client {client} is not in round {round.Number}");
    }

    private void Check(int client, Update update, ReadOnlySpan<float> values, float norm)
    {
        // No value is larger than the norm. They are copied only where there is something to say against them.
        bool isSound = norm < FixedPointSum.Limit || Math.Abs(TensorPrimitives.MaxMagnitude(values)) < FixedPointSum.Limit;
        float[] change = isSound ? [0] : values.ToArray();
        FederatedStrategy.Check(new ClientUpdate(client, update.Samples, update.Steps, update.LearningRate, change));
        if (!double.IsFinite(update.Loss))
        {
            throw new ArgumentException($"the loss of client {client} is {update.Loss}: its training has diverged");
        }

        // So that no client can use up what all of a round may weigh together.
        long max = FixedPointSum.LargestWeight / Math.Max(1, watch.Current.Open?.Clients.Length ?? 1);
        if (Math.Min(update.Samples, options.MaxClientWeight ?? int.MaxValue) > max)
        {
            throw new ArgumentException(
                $"client {client} trained on {update.Samples} samples, but a round of this size allows a weight of at most {max}: "
                + "set a lower --max-client-weight on the coordinator");
        }
    }
}
