using System.Collections.Concurrent;
using Grpc.Core;
using Microsoft.Extensions.Logging;
using Skein.Federated.Devices;
using Skein.Federated.Server.Grains;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>
/// Keeps a process that prepared for an earlier training out of this one. Current devices name their run in every call. For those of
/// releases that do not, the device's record shows whether it has joined and fetched the preprocessing since this run began. Thread-safe.
/// </summary>
internal sealed class RunGuard(IGrainFactory grains, ModelSlot model, FederatedServerOptions options)
{
    private const int RejoiningRevision = 2;

    private readonly ConcurrentDictionary<int, bool> named = new();

    /// <summary>Returns the caller's revision of the protocol; 0 for release 331e1596 and earlier.</summary>
    public static int RevisionOf(ServerCallContext context) => ReadNumber(context, CoordinatorConnection.RevisionHeader) ?? 0;

    /// <exception cref="RpcException">The call names another run.</exception>
    public async Task CheckCallAsync(int client, ServerCallContext context)
    {
        if (RunOf(context) is not { } run || run == options.Run) return;
        await RefuseAsync(client, context, RunRefusal.MissedRun).ConfigureAwait(false);
    }

    /// <summary>Checks a call that begins a session.</summary>
    /// <exception cref="RpcException">The device would train this model with the preprocessing of an earlier one.</exception>
    public async Task CheckJoinAsync(int client, ServerCallContext context)
    {
        if (options.Run == 0 || await FindAsync(client).ConfigureAwait(false) is not { HasEarlierPreprocessing: true } device) return;
        bool mayUsePackage = device.HasPackage && RunOf(context) is null;
        if (model.Plan is null && !mayUsePackage) return;
        await RefuseAsync(client, context, RunRefusal.EarlierPreprocessing).ConfigureAwait(false);
    }

    /// <summary>Checks a call that continues a session.</summary>
    /// <exception cref="RpcException">The session began in an earlier run.</exception>
    public async Task CheckSessionAsync(int client, ServerCallContext context)
    {
        // The oldest release has no sessions, and no preprocessing either.
        if (options.Run == 0 || RunOf(context) is not null || context.RequestHeaders.Get(DeviceSessions.SessionHeader) is null) return;
        if (await FindAsync(client).ConfigureAwait(false) is not { HasEarlierSession: true }) return;
        await RefuseAsync(client, context, RunRefusal.MissedRun).ConfigureAwait(false);
    }

    private static int? RunOf(ServerCallContext context) => ReadNumber(context, CoordinatorConnection.RunHeader);

    private static int? ReadNumber(ServerCallContext context, string header) =>
        int.TryParse(context.RequestHeaders.GetValue(header), out int number) ? number : null;

    private Task<DeviceRecord?> FindAsync(int client) => grains.GetGrain<IDeviceGrain>(client).DescribeAsync();

    private async Task RefuseAsync(int client, ServerCallContext context, RunRefusal reason)
    {
        bool joinsByItself = reason == RunRefusal.MissedRun && RevisionOf(context) >= RejoiningRevision;
        if (!joinsByItself && named.TryAdd(client, true))
        {
            options.Logger.LogWarning(
                "{Client} was stopped, because it still works for an earlier training: have it started again to join this one",
                await grains.LabelAsync(client).ConfigureAwait(false));
        }

        throw RunRefusals.CreateError(reason);
    }
}
