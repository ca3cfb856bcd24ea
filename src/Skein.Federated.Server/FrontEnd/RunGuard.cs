using System.Collections.Concurrent;
using Grpc.Core;
using Microsoft.Extensions.Logging;
using Skein.Federated.Devices.Client;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>Keeps a process that prepared for an earlier training out of this one. Thread-safe.</summary>
internal sealed class RunGuard(IGrainFactory grains, ModelSlot model, FederatedServerOptions options)
{
    private readonly ConcurrentDictionary<int, bool> named = new();

    /// <exception cref="RpcException">The call names another run.</exception>
    public void CheckCall(ServerCallContext context)
    {
        bool namesRun = int.TryParse(context.RequestHeaders.GetValue(CoordinatorConnection.RunHeader), out int run);
        if (namesRun && run != options.Run) throw RunRefusals.CreateError(RunRefusal.MissedRun);
    }

    /// <summary>Checks a call that begins a session.</summary>
    /// <exception cref="RpcException">The device would train this model with the preprocessing of an earlier one.</exception>
    public async Task CheckJoinAsync(int client)
    {
        if (options.Run == 0 || model.Plan is null) return;
        DeviceRecord? device = await grains.GetGrain<IDeviceGrain>(client).DescribeAsync().ConfigureAwait(false);
        if (device is not { HasEarlierPreprocessing: true }) return;
        if (named.TryAdd(client, true))
        {
            options.Logger.LogWarning(
                "{Client} was stopped, because it still works for an earlier training: have it started again to join this one",
                await grains.LabelAsync(client).ConfigureAwait(false));
        }

        throw RunRefusals.CreateError(RunRefusal.EarlierPreprocessing);
    }
}
