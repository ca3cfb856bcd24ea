namespace Skein.Collectives.Simulation;

/// <summary>
/// Ranks that each have a clock of their own, and a thread. Only the one whose clock is behind goes on, so that everything happens in the
/// order of virtual time, and the same every time.
/// </summary>
internal sealed class VirtualTime(int ranks)
{
    private const double Runs = double.NegativeInfinity;
    private const int StackBytes = 256 * 1024;

    private readonly double[] clocks = new double[ranks];
    private readonly double[] wakes = new double[ranks];
    private readonly Turn[] turns = [.. Enumerable.Range(0, ranks).Select(static _ => new Turn())];
    // Entries are out of date when the rank was woken earlier.
    private readonly PriorityQueue<int, (double Time, int Rank)> next = new();
    private int left = ranks;
    private Exception? failure;

    /// <summary>The rank's clock, in seconds from the start.</summary>
    public double this[int rank] => clocks[rank];

    /// <summary>Returns when all ranks have done their part.</summary>
    public void Run(Action<int> body)
    {
        // An interrupted program does not wait for them.
        Thread[] threads =
            [.. Enumerable.Range(0, clocks.Length).Select(rank => new Thread(() => Live(rank, body), StackBytes) { IsBackground = true })];
        foreach (Thread thread in threads) thread.Start();
        for (int rank = 0; rank < clocks.Length; rank++) next.Enqueue(rank, (0, rank));
        GoOn();
        foreach (Thread thread in threads) thread.Join();
        if (failure is not null) throw new InvalidOperationException($"the simulation failed: {failure.Message}", failure);
    }

    /// <summary>Lets the running rank rest until that time, or until it is woken; infinity for the latter alone.</summary>
    public void Rest(int rank, double until)
    {
        wakes[rank] = until;
        if (until < double.PositiveInfinity) next.Enqueue(rank, (until, rank));
        GoOn();
        TakeTurn(rank);
    }

    /// <summary>Ends a rank's rest at that time, if it does not end before.</summary>
    public void Wake(int rank, double time)
    {
        if (time >= wakes[rank]) return;
        wakes[rank] = time;
        next.Enqueue(rank, (time, rank));
    }

    private void Live(int rank, Action<int> body)
    {
        try
        {
            TakeTurn(rank);
            body(rank);
            wakes[rank] = Runs;
            left--;
            GoOn();
        }
        catch (OperationCanceledException) when (failure is not null)
        {
            // Another rank has failed.
        }
        catch (Exception error)
        {
            Fail(error);
        }
    }

    private void TakeTurn(int rank)
    {
        turns[rank].Take();
        if (failure is not null) throw new OperationCanceledException();
    }

    private void GoOn()
    {
        while (next.TryDequeue(out int rank, out (double Time, int Rank) entry))
        {
            if (wakes[rank] != entry.Time) continue;
            wakes[rank] = Runs;
            clocks[rank] = Math.Max(clocks[rank], entry.Time);
            turns[rank].Give();
            return;
        }

        if (left > 0) Fail(new InvalidOperationException($"deadlock: {left} ranks are waiting for each other"));
    }

    private void Fail(Exception error)
    {
        failure = error;
        foreach (Turn turn in turns) turn.Give();
    }

    /// <summary>Lets one thread go on. Nobody spins for it, since hundreds wait.</summary>
    private sealed class Turn
    {
        private bool isGiven;

        public void Give()
        {
            lock (this)
            {
                isGiven = true;
                Monitor.Pulse(this);
            }
        }

        public void Take()
        {
            lock (this)
            {
                while (!isGiven) Monitor.Wait(this);
                isGiven = false;
            }
        }
    }
}
