using Grpc.Core;
using Microsoft.Extensions.Logging;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>Serves the calls that precede a device's first round: what is trained, and the column statistics. Thread-safe.</summary>
internal sealed class Preparation(
    IGrainFactory grains, CoordinatorStore store, ModelSlot model, PrivacyAnnouncement privacy, FederatedServerOptions options)
{
    private const string ColumnsName = "columns";

    // The time for this process to build the model once the statistics are complete.
    private static readonly TimeSpan BuildTime = TimeSpan.FromSeconds(10);

    private IStatisticsGrain Statistics => model.Plan is not null
        ? grains.GetGrain<IStatisticsGrain>(options.Run)
        : throw new RpcException(new Status(StatusCode.FailedPrecondition, "this run has no schema, and computes no column statistics"));

    /// <summary>Answers an authenticated device.</summary>
    public async Task<DescribeReply> DescribeAsync(DescribeRequest request, ServerCallContext context)
    {
        string name = string.Concat(request.Name.Take(DeviceSessions.LongestName).Select(static one => char.IsControl(one) ? '?' : one));
        if (DeviceSessions.FindMismatch(context) is { } mismatch)
        {
            options.Logger.LogWarning("a device ({Name}) was refused: {Reason}", name, mismatch.Status.Detail);
            throw mismatch;
        }

        bool wasFinished = await model.WasFinished.Task.WaitAsync(BuildTime).ConfigureAwait(false);
        var reply = new DescribeReply
        {
            Run = options.Run,
            Plan = privacy.DescribeRest(),
            WasFinished = wasFinished,
            OnlyScores = options.OnlyScores,
            CountsGroups = options.CountsGroups,
            SiteHoldsOut = options is { HoldsOut: true, ScoreNoise: not null },
            EdgeHoldsOut = options is { HoldsOut: true, HasGroupColumn: false },
            DrownsModel = options.NoiseWarning is not null,
        };
        if (request.Refusal is { } refusal) options.Logger.LogWarning("a device ({Name}) {Event}", name, DeviceSessions.Explain(refusal));
        if (options.Description is { } description) reply.Description = description;
        if (options.HasPrograms) reply.Roles.Add(await AgreeOnRolesAsync(request).ConfigureAwait(false) ?? []);
        if (request.HasModel && model.Plan is null && request.Model != model.Value.Signature.Digest)
        {
            options.Logger.LogWarning("a device ({Name}) was refused: its model has other tensor names, shapes or frozen values", name);
            reply.Expected = ModelTensors.Parser.ParseFrom(model.Value.Signature.ToBytes());
            return reply;
        }

        byte[]? columns = request is { HasModel: true, Columns.Count: > 0 } && model.Plan is null
            ? await store.AddAsync(ColumnsName, JsonSerializer.SerializeToUtf8Bytes<IList<string>>(request.Columns)).ConfigureAwait(false)
            : await store.ReadAsync(ColumnsName).ConfigureAwait(false);
        if (columns is not null) reply.Columns.Add(JsonSerializer.Deserialize<string[]>(columns));
        return reply;
    }

    /// <summary>Waits briefly for a query that the client has not answered, or for the end of the statistics.</summary>
    public async Task<QueryReply> NextQueryAsync(int client, NextQueryRequest request, CancellationToken cancellationToken)
    {
        IStatisticsGrain statistics = Statistics;
        var visit = Guid.NewGuid();
        try
        {
            if (!model.Filled.IsCompleted)
            {
                Task<byte[]?> next = statistics.NextAsync(client, request.LeftRound, visit);
                if (await next.WaitAsync(cancellationToken).ConfigureAwait(false) is { } task)
                {
                    var query = StatisticsTask.Parser.ParseFrom(task);
                    return new QueryReply { Task = query, Plan = privacy.DescribeRest() };
                }

                if (await statistics.ResultAsync(TimeSpan.Zero).ConfigureAwait(false) is not null)
                {
                    await model.Filled.WaitAsync(BuildTime, cancellationToken).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
                }
            }
        }
        catch (OperationCanceledException) when (cancellationToken.IsCancellationRequested)
        {
            await statistics.LeaveAsync(client, visit).ConfigureAwait(false);
            throw;
        }

        if (!model.Filled.IsCompleted) return new QueryReply { Nothing = new() };
        await grains.GetGrain<IDeviceGrain>(client).NoteEncodingAsync(hasPackage: false).ConfigureAwait(false);
        bool isCounted = options.OnlyScores && (await statistics.ListAnsweredAsync().ConfigureAwait(false)).Contains(client);
        return new QueryReply { Preprocessing = model.Preprocessing, IsCounted = isCounted };
    }

    private async Task<string[]?> AgreeOnRolesAsync(DescribeRequest request)
    {
        if (request.HasModel) throw new RpcException(new Status(StatusCode.FailedPrecondition, WeightsModel.NeedsProgram));
        try
        {
            if (request.Roles.Count > 0) await WeightsModel.ProposeAsync(store, [.. request.Roles], options).ConfigureAwait(false);
        }
        catch (FederatedException error)
        {
            options.Logger.LogWarning("a site was refused: {Reason}", Notice.Printable(error.Message));
            throw new RpcException(new Status(StatusCode.FailedPrecondition, error.Message));
        }

        return await WeightsModel.ReadRolesAsync(store).ConfigureAwait(false);
    }
}
