using System.Collections.Concurrent;
using Grpc.Core;
using Microsoft.Extensions.Logging;
using Skein.Federated.Devices.Client;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>Notices the sites that count rows in a training that counts groups. Thread-safe.</summary>
/// <remarks>
/// A site may declare groups that the coordinator does not know of. So ε protects groups until a site without them takes part, which is
/// stored before that site can send anything.
/// <para>
/// The coordinator's <c>privacy_unit</c> is thus <c>group</c> if it or every site has <c>--group-column</c>. It becomes <c>row</c> in the
/// first round after a site without groups connects.
/// </para>
/// </remarks>
internal sealed class SiteGroups(IGrainFactory grains, CoordinatorStore store, FederatedServerOptions options)
{
    private const string RowsName = "privacy-of-rows";

    private readonly bool protectsSamples = options.CreatePrivacy?.Invoke() is SamplePrivacy;
    private readonly ConcurrentDictionary<int, bool> named = new();
    private volatile bool hasStoredRows;

    /// <summary>Returns whether all sites of a training with the privacy of samples have protected groups so far.</summary>
    public static async Task<bool> AreProtectedAsync(CoordinatorStore store, FederatedServerOptions options) =>
        options.CountsGroups && await store.ReadAsync(RowsName).ConfigureAwait(false) is null;

    /// <summary>Checks an authenticated call.</summary>
    /// <exception cref="RpcException">The coordinator names groups for DP-SGD, and the site cannot count them.</exception>
    public async Task CheckAsync(int client, ServerCallContext context)
    {
        bool hasGroups = context.RequestHeaders.GetValue(CoordinatorConnection.GroupsHeader) == "1";
        // A site learns of the training's rules from the description.
        bool precedesRules = context.Method.EndsWith("/Describe", StringComparison.Ordinal);
        if (!options.CountsGroups || hasGroups || precedesRules) return;
        const string Site = "is an edge device or a custom program", Remedy = "join with skein federated client";
        if (options.HasGroupColumn && protectsSamples)
        {
            const string Problem = $"{Site}, whose epsilon would protect one row and not a group of --group-column";
            await WarnAsync(client, $"was refused: it {Problem}").ConfigureAwait(false);
            throw new RpcException(new Status(StatusCode.FailedPrecondition, $"this site {Problem}: {Remedy}"));
        }

        if (protectsSamples && !hasStoredRows)
        {
            await store.AddAsync(RowsName, "1"u8.ToArray()).ConfigureAwait(false);
            hasStoredRows = true;
        }

        if (!options.HasGroupColumn) return;
        await WarnAsync(client, $"{Site}, which counts its rows and not its groups towards min_count: have it {Remedy}")
            .ConfigureAwait(false);
    }

    private async Task WarnAsync(int client, string text)
    {
        if (!named.TryAdd(client, true)) return;
        options.Logger.LogWarning("{Client} {Event}", await grains.LabelAsync(client).ConfigureAwait(false), text);
    }
}
