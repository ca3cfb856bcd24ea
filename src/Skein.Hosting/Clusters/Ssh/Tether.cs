namespace Skein.Hosting.Clusters.Ssh;

/// <summary>The connection that started a node of an attached job. The node stops when its heartbeats do.</summary>
internal sealed class Tether : IDisposable
{
    private readonly ClientProcess process;
    private readonly PeriodicTimer timer;

    /// <param name="process">The <c>ssh</c> process, which this now owns.</param>
    /// <param name="silence">The time without heartbeats after which the host stops the node.</param>
    public Tether(ClientProcess process, TimeSpan silence)
    {
        this.process = process;
        timer = new PeriodicTimer(silence / 10);
        _ = BeatAsync();
    }

    public void Dispose()
    {
        timer.Dispose();
        process.Dispose();
    }

    private async Task BeatAsync()
    {
        try
        {
            while (await timer.WaitForNextTickAsync().ConfigureAwait(false))
            {
                await process.SendAsync("\n", CancellationToken.None).ConfigureAwait(false);
            }
        }
        catch (Exception error) when (error is ObjectDisposedException or InvalidOperationException)
        {
            // Disposed during a heartbeat.
        }
    }
}
