using System.Collections.Concurrent;
using System.Diagnostics;
using Google.Protobuf;
using Grpc.Core;
using Skein.Federated.Devices.Protocol;
using Skein.Federated.Privacy;
using Skein.Federated.Privacy.SecureAggregation;
using Skein.Federated.Server.Grains;
using Skein.Federated.Server.Storage;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>
/// The calls that devices can make. Nothing that they say is believed: who they are, lengths and hashes are checked before anything is made
/// of them.
/// </summary>
internal sealed class FederationService(
    IGrainFactory grains, TrainingWatch watch, CoordinatorStore store, Reception reception, Aggregation aggregation,
    FederatedServerOptions options)
    : Federation.FederationBase
{
    private const int LongestName = 255;

    // Devices ask again before anything on the way takes the connection for dead.
    private static readonly TimeSpan LongestWait = TimeSpan.FromSeconds(20);
    private static readonly TimeSpan TimeToReturn = TimeSpan.FromSeconds(10);

    private readonly ConcurrentDictionary<int, bool> haveLastModel = new();

    private ITrainingGrain Training => grains.GetGrain<ITrainingGrain>(0);

    /// <summary>True if all devices that were here have got the last model.</summary>
    public bool HaveAllLastModel => haveLastModel.Values.All(static heard => heard);

    public override async Task<EnrolReply> Enrol(EnrolRequest request, ServerCallContext context)
    {
        if (request.Secret.Length is < 32 or > LongestName || request.Name.Length > LongestName
            || request.SigningKey.Length is not (0 or 32))
        {
            throw Reception.Refusal("a device enrols with a secret of 32 to 255 characters, a name of at most 255, and a key of 32 bytes");
        }

        Enrolment enrolment = await grains.GetGrain<IPopulationGrain>(0).EnrolAsync(
            request.EnrolmentToken, request.HasClient ? request.Client : null, request.Secret, request.Name,
            request.SigningKey.ToByteArray()).ConfigureAwait(false);
        if (enrolment.Refusal is { } refusal) throw new RpcException(new Status(StatusCode.Unauthenticated, refusal));
        return new EnrolReply { Client = enrolment.Client };
    }

    public override async Task<TaskReply> NextTask(NextTaskRequest request, ServerCallContext context)
    {
        int client = await IdentifyAsync(context).ConfigureAwait(false);
        var visit = Guid.NewGuid();
        bool isWaiting = false;
        var clock = Stopwatch.StartNew();
        try
        {
            for (TrainingView view = watch.Current; ;)
            {
                if (view.IsFinished)
                {
                    return new TaskReply { Finished = new Finished { Model = view.Model } };
                }

                if (view.Open is { } round && round.Number != request.LeftRound
                    && Array.BinarySearch(round.Clients, client) is >= 0 and var place
                    && await grains.GetGrain<IDeviceGrain>(client).UpdateOfAsync(round.Number).ConfigureAwait(false) is null)
                {
                    return new TaskReply { Training = TaskOf(round, place) };
                }

                if (!isWaiting) await Training.CheckInAsync(client, LongestWait + TimeToReturn, visit).ConfigureAwait(false);
                isWaiting = true;
                TimeSpan left = LongestWait - clock.Elapsed;
                if (left <= TimeSpan.Zero) return new TaskReply { Nothing = new Nothing() };
                view = await watch.NextAsync(view, left, context.CancellationToken).ConfigureAwait(false);
                if (!watch.Ending.IsCancellationRequested) continue;
                throw new RpcException(new Status(StatusCode.Unavailable, "the coordinator ends"));
            }
        }
        catch (OperationCanceledException) when (context.CancellationToken.IsCancellationRequested)
        {
            haveLastModel.TryRemove(client, out _);
            if (isWaiting) await Training.LeaveAsync(client, visit).ConfigureAwait(false);
            throw;
        }
    }

    public override async Task Attend(AttendRequest request, IServerStreamWriter<Nothing> responseStream, ServerCallContext context)
    {
        int client = await IdentifyAsync(context).ConfigureAwait(false);
        var visit = Guid.NewGuid();
        await Training.AttendAsync(client, visit).ConfigureAwait(false);
        var end = new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously);
        using (context.CancellationToken.Register(() => end.TrySetResult()))
        using (watch.Ending.Register(() => end.TrySetResult()))
        {
            await end.Task.ConfigureAwait(false);
        }

        await Training.MissAsync(client, visit).ConfigureAwait(false);
    }

    public override async Task Download(DownloadRequest request, IServerStreamWriter<Part> responseStream, ServerCallContext context)
    {
        int client = await IdentifyAsync(context).ConfigureAwait(false);
        if (!Reception.IsHash(request.Hash)) throw Reception.Refusal("a vector is asked for by its hash, of 64 hexadecimal digits");
        byte[] content = await store.ReadAsync(CoordinatorStore.VectorName(request.Hash)).ConfigureAwait(false)
            ?? throw new RpcException(new Status(StatusCode.NotFound, "the round with that vector is over"));
        var progress = new TransferProgress(Training, new Transfer(client, request.Hash, IsUpload: false));
        for (long start = Math.Max(0, request.Offset); start < content.Length; start += RoundDeadline.PartBytes)
        {
            int length = (int)Math.Min(RoundDeadline.PartBytes, content.Length - start);
            var part = new Part { Content = UnsafeByteOperations.UnsafeWrap(content.AsMemory((int)start, length)) };
            await responseStream.WriteAsync(part, context.CancellationToken).ConfigureAwait(false);
            await progress.ReportAsync(start + length).ConfigureAwait(false);
        }
    }

    public override async Task<SumReply> Exchange(SumMessage request, ServerCallContext context)
    {
        int client = await IdentifyAsync(context).ConfigureAwait(false);
        byte[] reply = await Training.ExchangeAsync(client, request.Round, request.Step, request.ToByteArray()).ConfigureAwait(false);
        return SumReply.Parser.ParseFrom(reply);
    }

    public override async Task<Nothing> Leave(Farewell request, ServerCallContext context)
    {
        int client = await IdentifyAsync(context).ConfigureAwait(false);
        if (Reception.ToReport(request.Evaluation) is { } evaluation) await Training.JudgeAsync(client, evaluation).ConfigureAwait(false);
        haveLastModel[client] = true;
        return new Nothing();
    }

    public override async Task<UpdateReply> Announce(Update request, ServerCallContext context) =>
        await reception.AnnounceAsync(await IdentifyAsync(context).ConfigureAwait(false), request).ConfigureAwait(false);

    public override async Task<UpdateReply> Upload(IAsyncStreamReader<UploadPart> requestStream, ServerCallContext context) =>
        await reception.ReceiveAsync(
            await IdentifyAsync(context).ConfigureAwait(false), requestStream, context.CancellationToken).ConfigureAwait(false);

    private TrainingTask TaskOf(OpenRound round, int place)
    {
        var task = new TrainingTask
        {
            Round = round.Number,
            Model = round.Model,
            Length = aggregation.FirstModel.Length,
            Epochs = round.Local.Epochs,
            BatchSize = round.Local.BatchSize,
            LearningRate = round.Local.LearningRate,
            Seed = options.Seed,
            Proximity = round.Proximity,
        };
        if (options.Compression is { } compression) task.Compression = compression.ToString();
        if (options.ModelCompression is { } modelCompression) task.ModelCompression = modelCompression.ToString();
        if (round.Corrections is [_, ..] corrections && corrections[place] is { } correction) task.Correction = correction;
        if (round.Sum is { } sum)
        {
            task.Protection = new Protection
            {
                Sum = new SecureSum { Name = ByteString.CopyFrom(sum.Name.ToByteArray()), Minimum = round.Minimum },
            };
            task.Protection.Sum.AssumesHonestServer = options.ThreatModel == ThreatModel.HonestButCurious;
            task.Protection.Sum.Members.Add(
                round.Clients.Zip(sum.Keys, static (client, key) => new SumPart { Client = client, Content = ByteString.CopyFrom(key) }));
        }

        if (round.Privacy is not null) task.Protection ??= new Protection();
        if (round.Privacy is { } privacy
            && (privacy.Scope == PrivacyScope.Updates || (privacy.Scope == PrivacyScope.Clients && round.Sum is not null)))
        {
            task.Protection!.Noise = new Noise
            {
                Clip = privacy.Clip,
                Multiplier = privacy.NoiseMultiplier,
                IsLocal = privacy.Scope == PrivacyScope.Updates,
            };
        }

        if (round.Privacy is { Scope: PrivacyScope.Samples } steps)
        {
            task.Protection!.Steps = new NoisySteps
            {
                Count = (int)steps.Steps,
                SamplingRate = steps.SamplingRate,
                Clip = steps.Clip,
                Multiplier = steps.NoiseMultiplier,
                ExpectedBatch = steps.SamplingRate * options.SamplesPerClient!.Value,
            };
        }

        return task;
    }

    private async Task<int> IdentifyAsync(ServerCallContext context)
    {
        string[] words = context.RequestHeaders.GetValue("authorization")?.Split(' ', '.') ?? [];
        if (words is ["Bearer", var number, var secret] && int.TryParse(number, out int client) && client >= 0
            && await grains.GetGrain<IDeviceGrain>(client).IsWelcomeAsync(secret).ConfigureAwait(false))
        {
            haveLastModel.TryAdd(client, false);
            return client;
        }

        throw new RpcException(new Status(
            StatusCode.Unauthenticated,
            "the device is not known here, or was revoked: enrol it anew, with the coordinator's enrolment.token and an empty folder"));
    }
}
