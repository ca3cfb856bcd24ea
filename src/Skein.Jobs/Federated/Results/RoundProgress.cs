namespace Skein.Jobs.Federated.Results;

/// <summary>Reports how far the local training of a long round is. A short round prints nothing. Thread-safe.</summary>
internal sealed class RoundProgress(TimeProvider time, Action<string> print)
{
    private static readonly TimeSpan Interval = TimeSpan.FromSeconds(5);

    private readonly Lock gate = new();
    private int round;
    private double done;
    private long reported;

    public RoundProgress()
        : this(TimeProvider.System, static line => Messages.Inform(line)) { }

    /// <summary>Counts a step that is a share of a round's training.</summary>
    public void Advance(int number, double share)
    {
        lock (gate)
        {
            if (number != round)
            {
                round = number;
                done = 0;
                reported = time.GetTimestamp();
            }

            done += share;
            if (time.GetElapsedTime(reported) < Interval) return;
            reported = time.GetTimestamp();
            print($"round {round}: {Math.Min(100, 100 * done):0}% of the local training is done");
        }
    }
}
