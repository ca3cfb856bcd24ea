using System.Net;
using System.Net.Sockets;
using System.Text;

namespace Skein.Federated.Server;

/// <summary>The checks that refuse a coordinator's start. They come before its first write, so that a refusal changes nothing.</summary>
internal static class StartChecks
{
    private const string SignatureName = "model-signature", StatisticsName = "statistics/origin";
    private const string ResolvedName = "resolved";

    /// <summary>Checks that devices' address can be bound.</summary>
    /// <exception cref="FederatedException">It is in use, or not an address of this host.</exception>
    public static void CheckAddress(IPEndPoint address)
    {
        try
        {
            using var socket = new Socket(address.AddressFamily, SocketType.Stream, ProtocolType.Tcp);
            socket.Bind(address);
        }
        catch (SocketException error)
        {
            throw CannotListen(address, error);
        }
    }

    /// <summary>Returns the error for an address that cannot be bound.</summary>
    public static FederatedException CannotListen(IPEndPoint address, Exception error) =>
        new($"cannot listen at {address} ({error.GetBaseException().Message}): choose an address of this host and a free port", error);

    /// <summary>
    /// Checks that the state has the same column statistics as this run, or none like it, and records them in a new state.
    /// </summary>
    /// <param name="store">The state.</param>
    /// <param name="origin">The settings of the statistics; null if the run has none.</param>
    /// <param name="adoptsNoise">See <see cref="FederatedServerOptions.AdoptsStoredNoise"/>.</param>
    /// <exception cref="FederatedException">The state belongs to another run.</exception>
    public static async Task ClaimStatisticsAsync(CoordinatorStore store, string? origin, bool adoptsNoise)
    {
        byte[]? stored = await store.ReadAsync(StatisticsName).ConfigureAwait(false);
        if (origin is null && stored is null) return;
        if (origin is null || (stored is null && await store.ReadAsync(SignatureName).ConfigureAwait(false) is not null))
        {
            throw new FederatedException(
                $"the state belongs to a run {(stored is null ? "without" : "with")} a schema: pass the same options again, or use an "
                + "empty state");
        }

        stored ??= await store.AddAsync(StatisticsName, Encoding.UTF8.GetBytes(origin)).ConfigureAwait(false);
        string earlier = Encoding.UTF8.GetString(stored);
        if (adoptsNoise) TrainingOrigin.RequireStoredNoise(earlier, origin);
        if (TrainingOrigin.Difference(earlier, origin) is { } conflict) throw new FederatedException(conflict);
    }

    /// <summary>Returns the defaults with which the run began, or null if it stores none. A new state takes the given ones.</summary>
    public static async Task<string?> KeepDefaultsAsync(CoordinatorStore store, string resolved)
    {
        if (await HasBegunAsync(store).ConfigureAwait(false))
        {
            return await store.ReadAsync(ResolvedName).ConfigureAwait(false) is { } stored ? Encoding.UTF8.GetString(stored) : null;
        }

        // Replaces those of any start that failed before the run began.
        await store.WriteAsync(ResolvedName, Encoding.UTF8.GetBytes(resolved)).ConfigureAwait(false);
        return resolved;
    }

    /// <exception cref="FederatedException">The state belongs to another model.</exception>
    public static async Task CheckModelAsync(CoordinatorStore store, CoordinatorModel model)
    {
        if (await store.ReadAsync(SignatureName).ConfigureAwait(false) is not { } known) return;
        if (Encoding.ASCII.GetString(known) == model.Signature.Digest) return;
        throw new FederatedException(
            "the state belongs to a model with other tensor names, shapes or frozen values: use the same model, or an empty state");
    }

    /// <summary>Records the model for <see cref="CheckModelAsync"/>.</summary>
    public static Task RecordModelAsync(CoordinatorStore store, CoordinatorModel model) =>
        store.AddAsync(SignatureName, Encoding.ASCII.GetBytes(model.Signature.Digest));

    /// <summary>Returns whether the state has recorded a run's statistics or model.</summary>
    public static async Task<bool> HasBegunAsync(CoordinatorStore store) =>
        await store.ReadAsync(StatisticsName).ConfigureAwait(false) is not null
        || await store.ReadAsync(SignatureName).ConfigureAwait(false) is not null;
}
