using System.Diagnostics;
using System.Numerics.Tensors;
using System.Runtime.InteropServices;
using Skein.Collectives.Primitives;

namespace Skein.Workloads.Trees;

/// <summary>
/// Two boosters of one process, each on its own thread. A tree takes two exchanges for each leaf, so these are plain swaps of buffers:
/// with a process group, a third of a lone worker's time went into waiting.
/// </summary>
internal sealed class BoosterPair : IDisposable
{
    // One booster waits while the other talks to a federation, which has its own timeouts.
    private static readonly TimeSpan Timeout = TimeSpan.FromDays(20);

    // Waking a thread on another core takes longer than most waits for it.
    private static readonly TimeSpan LongestSpin = TimeSpan.FromMilliseconds(0.5);

    // On a busy machine, the other booster may need the very core that spins. So each spin in vain doubles the number of waits that
    // begin without one, up to this many.
    private const int MaxWaitsWithoutSpin = 256;

    private readonly bool takesTurns;
    private volatile bool hasFailed;

    /// <param name="takesTurns">Whether only one booster may compute at a time, because the worker has a single thread.</param>
    public BoosterPair(bool takesTurns)
    {
        this.takesTurns = takesTurns;
        Sides = [new(this, 0), new(this, 1)];
    }

    public Side[] Sides { get; }

    /// <summary>Runs work on both sides, and returns the first one's result. After an error, the pair is unusable.</summary>
    public T Run<T>(Func<int, T> work)
    {
        foreach (Side side in Sides) side.Wake.Reset();
        Task<T> second = Task.Factory.StartNew(RunSecond, CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default);
        try
        {
            T result = RunSide(0);
            second.Block();
            return result;
        }
        catch (OtherSideFailedException)
        {
            second.Block();
            throw;
        }
        finally
        {
            Task.WhenAny(second).Block();
        }

        T RunSecond()
        {
            if (takesTurns) Sides[1].Sleep();
            return RunSide(1);
        }

        T RunSide(int rank)
        {
            try
            {
                return work(rank);
            }
            catch
            {
                hasFailed = true;
                throw;
            }
            finally
            {
                Sides[1 - rank].Wake.Set();
            }
        }
    }

    public void Dispose()
    {
        foreach (Side side in Sides) side.Wake.Dispose();
    }

    internal sealed class Side(BoosterPair pair, int rank) : IBoosterPeers
    {
        // The other side may still be reading the previous message, but not the one before that.
        private readonly byte[][] messages = [[], []];
        private long posted;
        private int spinPause, waitsUntilSpin;

        public int Rank => rank;

        public int Size => 2;

        public AutoResetEvent Wake { get; } = new(false);

        private Side Other => pair.Sides[1 - rank];

        public void Sum(Span<double> values)
        {
            ReadOnlySpan<byte> other = Swap(MemoryMarshal.AsBytes(values), values.Length * sizeof(double));
            TensorPrimitives.Add(values, MemoryMarshal.Cast<byte, double>(other), values);
        }

        /// <summary>Gives the second side the first one's values.</summary>
        public void Broadcast(Span<double> values)
        {
            Span<byte> bytes = MemoryMarshal.AsBytes(values);
            if (rank == 0) Swap(bytes, 0);
            else Swap([], bytes.Length).CopyTo(bytes);
        }

        public void AllGather(ReadOnlySpan<byte> own, Span<byte> output, ReadOnlySpan<int> lengths) =>
            Concat(own, Swap(own, lengths[1 - rank]), output);

        public void AllToAll(ReadOnlySpan<byte> input, Span<byte> output, ReadOnlySpan<int> lengths)
        {
            ReadOnlySpan<byte> ofFirst = input[..lengths[0]];
            ReadOnlySpan<byte> ofSecond = input[lengths[0]..];
            ReadOnlySpan<byte> own = rank == 0 ? ofFirst : ofSecond;
            Concat(own, Swap(rank == 0 ? ofSecond : ofFirst, own.Length), output);
        }

        public void Sleep()
        {
            if (!Wake.WaitOne(Timeout)) throw new TimeoutException($"a booster waited {Timeout.Days} days for the other");
        }

        private void Concat(ReadOnlySpan<byte> own, ReadOnlySpan<byte> other, Span<byte> output)
        {
            own.CopyTo(rank == 0 ? output : output[other.Length..]);
            other.CopyTo(rank == 0 ? output[own.Length..] : output);
        }

        // Returns the other side's message, which stays valid until this side's next call.
        private ReadOnlySpan<byte> Swap(ReadOnlySpan<byte> sent, int receivedLength)
        {
            long call = posted;
            sent.CopyTo(TreeNetwork.Reserve(ref messages[call % 2], sent.Length));
            Volatile.Write(ref posted, call + 1);
            if (!pair.takesTurns)
            {
                Other.Wake.Set();
                Spin(call);
            }

            while (!HasArrived(call))
            {
                if (pair.hasFailed) throw new OtherSideFailedException();
                // Taking turns, a side runs on until it must wait, so each exchange costs one switch of threads.
                if (pair.takesTurns) Other.Wake.Set();
                Sleep();
            }

            return Other.messages[call % 2].AsSpan(0, receivedLength);
        }

        private void Spin(long call)
        {
            if (HasArrived(call)) return;
            if (waitsUntilSpin > 0)
            {
                waitsUntilSpin--;
                return;
            }

            long start = Stopwatch.GetTimestamp();
            while (!HasArrived(call) && Stopwatch.GetElapsedTime(start) < LongestSpin) Thread.SpinWait(10);
            spinPause = HasArrived(call) ? spinPause / 2 : Math.Min((2 * spinPause) + 1, MaxWaitsWithoutSpin);
            waitsUntilSpin = spinPause;
        }

        private bool HasArrived(long call) => Volatile.Read(ref Other.posted) > call;
    }

    private sealed class OtherSideFailedException() : Exception("the other booster of this process has failed");
}
