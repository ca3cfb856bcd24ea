using Skein.Core.Numerics;
using Skein.Federated.Privacy.SecureAggregation;

namespace Skein.Federated.Server.Grains;

/// <summary>Chooses the devices of a large fleet that answer a query. Successive queries get the same ones while they stay.</summary>
internal static class QuerySample
{
    // 400 devices show a category that one in a hundred has, with a probability of 98 %. Masks for all pairs cost the square of the size.
    private const int Usual = 400, WithAllPairs = 200;

    /// <summary>Returns the sample in ascending order. It is never smaller than a round, so a secure sum hides a device as well.</summary>
    /// <param name="available">The devices that could answer, in ascending order.</param>
    /// <param name="options">The run's settings.</param>
    /// <param name="prefersAll">Whether every answer helps, as against noise. Only the cost of masks then limits the sample.</param>
    public static int[] Draw(int[] available, FederatedServerOptions options, bool prefersAll)
    {
        bool masksAllPairs = options is { SecureAggregation: true, ThreatModel: ThreatModel.Active };
        if (prefersAll && !masksAllPairs) return available;
        int round = (int)Math.Ceiling(available.Length * options.Fraction);
        int size = Math.Max(masksAllPairs ? WithAllPairs : Usual, Math.Max(round, 2 * options.MinimumClients));
        return [.. available.OrderBy(client => new SplitMix64(options.Seed, client).NextDouble()).Take(size).Order()];
    }
}
