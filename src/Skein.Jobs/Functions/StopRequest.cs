using Skein.Jobs.Strategies.Functions;

namespace Skein.Jobs.Functions;

/// <summary>Polls the storage for the driver's request to stop a round, in the background so that no step waits for it.</summary>
internal sealed class StopRequest : IDisposable
{
    private readonly PeriodicTimer timer = new(TimeSpan.FromSeconds(1));
    private volatile bool hasArrived;

    public bool HasArrived => hasArrived;

    /// <summary>Looks once before it returns, for an invocation that has waited for its turn, and then until it is disposed.</summary>
    public async Task WatchAsync(RoundFiles files, StateKey until)
    {
        do
        {
            hasArrived = files.IsStopRequested(until);
        }
        while (!hasArrived && await timer.WaitForNextTickAsync());
    }

    public void Dispose() => timer.Dispose();
}
