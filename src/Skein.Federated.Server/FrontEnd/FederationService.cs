using Google.Protobuf;
using Grpc.Core;
using Skein.Federated.Server.Publishing;
using Skein.Federated.Server.Sites;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>
/// The calls that devices can make. Nothing that they say is believed: who they are, lengths and hashes are checked before anything is made
/// of them.
/// </summary>
internal sealed partial class FederationService(
    IGrainFactory grains, TrainingWatch watch, SharedVectors vectors, UpdateReceiver reception, Aggregation aggregation,
    DeviceSessions sessions, FinalDelivery delivery, PackageSource package, Preparation preparation, ModelSlot model,
    AnswerReceiver answers, PublishedSource published, PrivacyAnnouncement privacy, FederatedServerOptions options)
    : Federation.FederationBase
{
    private ITrainingGrain Training => grains.GetGrain<ITrainingGrain>(options.Run);

    private ISitesGrain Sites => grains.GetGrain<ISitesGrain>(0);

    public override async Task<DescribeReply> Describe(DescribeRequest request, ServerCallContext context)
    {
        if (request.EnrolmentToken.Length == 0)
        {
            await sessions.AuthenticateAsync(context).ConfigureAwait(false);
        }
        else if (await grains.GetGrain<IPopulationGrain>(0).CheckTokenAsync(request.EnrolmentToken).ConfigureAwait(false) is { } refusal)
        {
            throw new RpcException(new Status(StatusCode.Unauthenticated, refusal));
        }

        return await preparation.DescribeAsync(request, context).ConfigureAwait(false);
    }

    public override async Task<QueryReply> NextQuery(NextQueryRequest request, ServerCallContext context)
    {
        int client = await sessions.AuthenticateAsync(context).ConfigureAwait(false);
        if (options.GrowsTrees) await Sites.ExpectAsync(client).ConfigureAwait(false);
        if (options.OnlyScores) delivery.Join(client, DeviceSessions.ConnectionOf(context));
        QueryReply reply = await preparation.NextQueryAsync(client, request, context.CancellationToken).ConfigureAwait(false);
        if (options.OnlyScores && reply.HasPreprocessing) delivery.Release(client);
        return reply;
    }

    public override async Task<UpdateReply> Answer(IAsyncStreamReader<AnswerPart> requestStream, ServerCallContext context) =>
        await answers
            .ReceiveAsync(await sessions.AuthenticateAsync(context).ConfigureAwait(false), requestStream, context.CancellationToken)
            .ConfigureAwait(false);

    public override async Task<EnrolReply> Enrol(EnrolRequest request, ServerCallContext context)
    {
        if (DeviceSessions.FindMismatch(context) is { } mismatch) throw mismatch;
        if (request.Secret.Length is < 32 or > DeviceSessions.LongestName || request.Name.Length > DeviceSessions.LongestName
            || request.SigningKey.Length is not (0 or 32))
        {
            throw UpdateReceiver.Refusal(
                "a device enrols with a secret of 32 to 255 characters, a name of at most 255, and a key of 32 bytes");
        }

        Enrolment enrolment = await grains.GetGrain<IPopulationGrain>(0).EnrolAsync(
            request.EnrolmentToken, request.HasClient ? request.Client : null, request.Secret, request.Name,
            request.SigningKey.ToByteArray()).ConfigureAwait(false);
        if (enrolment.Refusal is { } refusal) throw new RpcException(new Status(StatusCode.Unauthenticated, refusal));
        return new EnrolReply { Client = enrolment.Client };
    }

    public override Task<JoinReply> Join(JoinRequest request, ServerCallContext context) => sessions.JoinAsync(request, context);

    public override async Task<Nothing> Withdraw(Withdrawal request, ServerCallContext context)
    {
        (int client, IRoundsGrain rounds) = await IdentifyInPhaseAsync(context).ConfigureAwait(false);
        if (options.GrowsTrees)
        {
            await sessions.IdentifySiteAsync(context).ConfigureAwait(false);
            await Sites.WithdrawAsync(client).ConfigureAwait(false);
        }

        await rounds.RemoveAsync(client, isRevoked: false).ConfigureAwait(false);
        string reason = request.IsPause
            ? "pauses until its daily traffic limit resets"
            : "has stopped with an error; the device's own log has the reason";
        if (request.Refusal is { } refusal) reason = DeviceSessions.Explain(refusal);
        if (!request.EndsVisit) await sessions.WarnAsync(client, reason).ConfigureAwait(false);
        await sessions.EndAsync(client).ConfigureAwait(false);
        return new Nothing();
    }

    public override async Task<PublishedOffer> DescribePublished(PublishedRequest request, ServerCallContext context)
    {
        int client = await sessions.CheckCredentialsAsync(context).ConfigureAwait(false);
        return await published.OfferAsync(client, request.Known).ConfigureAwait(false);
    }

    public override async Task DownloadPackage(
        PackageRequest request, IServerStreamWriter<PackagePart> responseStream, ServerCallContext context)
    {
        if (request.Published > 0)
        {
            await sessions.CheckCredentialsAsync(context).ConfigureAwait(false);
            await published.SendAsync(request, responseStream, context.CancellationToken).ConfigureAwait(false);
            return;
        }

        int client = await sessions.AuthenticateAsync(context, session: null).ConfigureAwait(false);
        await grains.GetGrain<IDeviceGrain>(client).NoteEncodingAsync(hasPackage: !options.OnlyScores).ConfigureAwait(false);
        if (options.OnlyScores) delivery.Join(client, DeviceSessions.ConnectionOf(context));
        await package.SendAsync(request, responseStream, context.CancellationToken).ConfigureAwait(false);
    }

    public override async Task Attend(AttendRequest request, IServerStreamWriter<Nothing> responseStream, ServerCallContext context)
    {
        (int client, IRoundsGrain rounds) = await IdentifyInPhaseAsync(context).ConfigureAwait(false);
        var visit = Guid.NewGuid();
        await rounds.AttendAsync(client, visit).ConfigureAwait(false);
        var end = new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously);
        using (context.CancellationToken.Register(() => end.TrySetResult()))
        using (watch.Ending.Register(() => end.TrySetResult()))
        {
            if (await Task.WhenAny(end.Task, watch.Finished).ConfigureAwait(false) != end.Task)
            {
                // Further training is wasted, and the device can fetch the final model.
                await responseStream.WriteAsync(new Nothing()).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
                await end.Task.ConfigureAwait(false);
            }
        }

        await rounds.MissAsync(client, visit).ConfigureAwait(false);
    }

    public override async Task Download(DownloadRequest request, IServerStreamWriter<Part> responseStream, ServerCallContext context)
    {
        int client = await sessions.IdentifyAsync(context).ConfigureAwait(false);
        if (!UpdateReceiver.IsHash(request.Hash)) throw UpdateReceiver.Refusal("a vector's hash must have 64 hexadecimal digits");
        Task sending = model.Value.FindHead(request.Hash) is { } head ? SendAsync(head) : vectors.LendAsync(request.Hash, SendAsync);
        await sending.ConfigureAwait(false);

        async Task SendAsync(byte[]? content)
        {
            if (content is null) throw new RpcException(new(StatusCode.NotFound, "the requested vector belongs to a round that has ended"));
            var progress = new TransferProgress(Training, new Transfer(client, request.Hash, IsUpload: false));
            CancellationToken connection = DeviceSessions.ConnectionOf(context);
            for (long start = Math.Max(0, request.Offset); start < content.Length; start += SharedVectors.PartBytes)
            {
                int length = (int)Math.Min(SharedVectors.PartBytes, content.Length - start);
                var part = new Part { Content = UnsafeByteOperations.UnsafeWrap(content.AsMemory((int)start, length)) };
                await responseStream.WriteAsync(part, context.CancellationToken).ConfigureAwait(false);
                await progress.ReportAsync(start + length).ConfigureAwait(false);
                delivery.See(client, connection);
                if (watch.Current is { IsFinished: true } view && view.Model == request.Hash) delivery.Advance(client, start + length);
            }
        }
    }

    public override async Task<SumReply> Exchange(SumMessage request, ServerCallContext context)
    {
        (int client, IRoundsGrain rounds) = await IdentifyInPhaseAsync(context).ConfigureAwait(false);
        byte[] reply = await rounds.ExchangeAsync(client, request.Round, request.Step, request.ToByteArray()).ConfigureAwait(false);
        return SumReply.Parser.ParseFrom(reply);
    }

    public override async Task<Nothing> Leave(Farewell request, ServerCallContext context)
    {
        int client = await sessions.IdentifyAsync(context).ConfigureAwait(false);
        if (UpdateReceiver.ToReport(request.Evaluation) is { } evaluation) await Training.JudgeAsync(client, evaluation)
            .ConfigureAwait(false);
        await sessions.EndAsync(client).ConfigureAwait(false);
        published.Release(client);
        return new Nothing();
    }

    public override async Task<GatherReply> Gather(GatherRequest request, ServerCallContext context)
    {
        const int SignedKeyBytes = 96;
        int client = await sessions.IdentifySiteAsync(context, request.IsFirst).ConfigureAwait(false);
        if (request.Key.Length != SignedKeyBytes) throw UpdateReceiver.Refusal($"a signed key has {SignedKeyBytes} bytes");
        GatherReply reply = GatherReply.Parser.ParseFrom(await Sites.GatherAsync(client, request.ToByteArray()).ConfigureAwait(false));
        if (reply.HasEnded) delivery.Release(client);
        return reply;
    }

    public override async Task<StepReply> Step(SiteStep request, ServerCallContext context)
    {
        int client = await sessions.IdentifySiteAsync(context).ConfigureAwait(false);
        return StepReply.Parser.ParseFrom(await Sites.StepAsync(client, request.ToByteArray()).ConfigureAwait(false));
    }

    public override Task<UpdateReply> Announce(Update request, ServerCallContext context) =>
        ReceiveAsync(context, client => reception.AnnounceAsync(client, request));

    public override Task<UpdateReply> Upload(IAsyncStreamReader<UploadPart> requestStream, ServerCallContext context) =>
        ReceiveAsync(context, client => reception.ReceiveAsync(client, requestStream, context.CancellationToken));

    private async Task<UpdateReply> ReceiveAsync(ServerCallContext context, Func<int, Task<UpdateReply>> receive)
    {
        int client = await sessions.IdentifyAsync(context).ConfigureAwait(false);
        try
        {
            return await receive(client).ConfigureAwait(false);
        }
        catch (RpcException error) when (error.StatusCode == StatusCode.InvalidArgument)
        {
            await sessions.WarnAsync(client, $"sent an update that was refused: {error.Status.Detail}").ConfigureAwait(false);
            throw;
        }
    }

    private ScoringTask TaskOf(ScoringState scoring, ScoringQuery query)
    {
        var task = new ScoringTask
        {
            Round = query.Round.Number,
            Stage = query.Stage,
            Best = scoring.Model,
            Latest = query.Round.Model,
            Length = query.Length,
            Settings = { scoring.Settings },
            WithTrainingRows = scoring.WithTrainingRows,
            Sum = SumExchange.Describe(query.Round, options),
        };
        if (scoring.Statistics is { } measured) task.Statistics = measured;
        if (query.Compact is { } compact) task.CompactQuery = ByteString.CopyFrom(compact.ToJson());
        return task;
    }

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
            Proximity = round.Proximities is [] ? round.Proximity : round.Proximities[place],
            Protection = PrivacyAnnouncement.DescribeRound(round.Privacy, SumExchange.Describe(round, options), options),
        };
        if (options is { SecureAggregation: true, MaxClientWeight: { } cap }) task.MaxWeight = cap;
        if (round.Local.Optimizer != LocalTraining.Sgd) task.Optimizer = round.Local.Optimizer;
        if (round.Local.MaxSteps != int.MaxValue) task.MaxSteps = round.Local.MaxSteps;
        if (round.Local.WeightDecay is { } decay) task.WeightDecay = decay;
        if (round.Local.MaxGradientNorm is { } norm) task.MaxGradientNorm = norm;
        if (options.Compression is { } compression) task.Compression = compression.ToString();
        if (options.ModelCompression is { } modelCompression) task.ModelCompression = modelCompression.ToString();
        if (round.Corrections is [_, ..] corrections && corrections[place] is { } correction) task.Correction = correction;
        return task;
    }

    /// <summary>Returns the caller, and the grain that it works for: that of the column statistics until the model exists.</summary>
    private async Task<(int Client, IRoundsGrain Rounds)> IdentifyInPhaseAsync(ServerCallContext context)
    {
        await model.AwaitPhaseAsync().ConfigureAwait(false);
        IRoundsGrain rounds = model.CurrentGrain(grains);
        Task<int> client = rounds is ITrainingGrain ? sessions.IdentifyAsync(context) : sessions.AuthenticateAsync(context);
        return (await client.ConfigureAwait(false), rounds);
    }
}
