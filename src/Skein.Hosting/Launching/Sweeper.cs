using System.ComponentModel;

namespace Skein.Hosting.Launching;

/// <summary>
/// A small process that outlives the launcher, whatever ends it: when the launcher closes the pipe between them or
/// dies, it kills every process that still carries the launch's mark in its environment. Beyond its reach is only a
/// process that cleared its own environment and left its group. On Windows no such process is needed, because workers run in job objects.
/// </summary>
internal sealed class Sweeper : IAsyncDisposable
{
    /// <summary>The variable by which the processes of one launcher are recognised.</summary>
    public const string Mark = "SKEIN_LAUNCH_ID";

    private static readonly TimeSpan Limit = TimeSpan.FromSeconds(2);

    private readonly ProcessTree? sweeper;

    private Sweeper(ProcessTree? sweeper) => this.sweeper = sweeper;

    /// <summary>Starts watching over the processes that carry <paramref name="launchId"/>.</summary>
    public static Sweeper Start(string launchId)
    {
        try
        {
            return new Sweeper(SystemProcesses.Current.StartSweeper(Mark, launchId));
        }
        catch (Win32Exception error)
        {
            throw new LaunchException($"cannot start the process that cleans up after the job: {error.Message}", error);
        }
    }

    /// <summary>Sweeps now, and waits for the end of it.</summary>
    public async ValueTask DisposeAsync()
    {
        if (sweeper is null) return;
        sweeper.Process.StandardInput.Close();
        using var limit = new CancellationTokenSource(Limit);
        // After the limit it goes on by itself; the launcher need not stay for it.
        await sweeper.Process.WaitForExitAsync(limit.Token).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        sweeper.Dispose();
    }
}
