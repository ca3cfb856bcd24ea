using System.Collections;
using Skein.Core.Numerics;

namespace Skein.Federated.Simulation;

/// <summary>
/// A list of simulated clients, each a list of sample indices drawn from the data set on demand. Nothing is stored per client, so there
/// can be millions of clients, even more than samples. Immutable.
/// </summary>
internal sealed class DrawnClients : IReadOnlyList<IReadOnlyList<int>>
{
    private readonly int available;
    private readonly int samples;
    private readonly long seed;

    /// <summary>
    /// Creates the given number of simulated clients, each with the same number of samples drawn at random with replacement.
    /// </summary>
    /// <param name="available">The number of samples in the data, 1 or more.</param>
    /// <param name="clients">The number of clients, 1 or more.</param>
    /// <param name="samples">The number of samples per client, 1 or more, drawn with replacement.</param>
    /// <param name="seed">The same seed gives the same samples.</param>
    public DrawnClients(int available, int clients, int samples, long seed)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(available, 1);
        ArgumentOutOfRangeException.ThrowIfLessThan(clients, 1);
        ArgumentOutOfRangeException.ThrowIfLessThan(samples, 1);
        this.available = available;
        this.samples = samples;
        this.seed = seed;
        Count = clients;
    }

    /// <inheritdoc/>
    public int Count { get; }

    /// <inheritdoc/>
    public IReadOnlyList<int> this[int index]
    {
        get
        {
            ArgumentOutOfRangeException.ThrowIfNegative(index);
            ArgumentOutOfRangeException.ThrowIfGreaterThanOrEqual(index, Count);
            return new Samples(this, index);
        }
    }

    /// <inheritdoc/>
    public IEnumerator<IReadOnlyList<int>> GetEnumerator()
    {
        for (int client = 0; client < Count; client++) yield return this[client];
    }

    IEnumerator IEnumerable.GetEnumerator() => GetEnumerator();

    private sealed class Samples(DrawnClients clients, int client) : IReadOnlyList<int>
    {
        public int Count => clients.samples;

        // The seed is inverted, so that this stream differs from the one that shuffles the client's samples.
        public int this[int index] => new SplitMix64(~clients.seed, ((long)client << 32) + index).Next(clients.available);

        public IEnumerator<int> GetEnumerator()
        {
            for (int index = 0; index < Count; index++) yield return this[index];
        }

        IEnumerator IEnumerable.GetEnumerator() => GetEnumerator();
    }
}
