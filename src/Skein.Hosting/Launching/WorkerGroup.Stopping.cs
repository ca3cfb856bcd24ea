using Skein.Core;

namespace Skein.Hosting.Launching;

/// <content>The end of workers that have not stopped by themselves after a signal.</content>
internal sealed partial class WorkerGroup
{
    private static readonly TimeSpan ToAbandon = TimeSpan.FromMilliseconds(300);

    /// <summary>Passes both Ctrl-Cs on, so that the ranks can say what they lose. Signals that are sent together would merge.</summary>
    private async Task PassOnHurryAsync(Task ranksExited)
    {
        for (int sent = 0; sent < 2; sent++)
        {
            Signal(ProcessSignal.Interrupt, static worker => worker.Rank is not null);
            await Task.WhenAny(ranksExited, Task.Delay(ToAbandon)).ConfigureAwait(false);
        }
    }

    private void WarnOfKilledRanks(LaunchOptions options, Interruption interruption)
    {
        bool areRunning = workers.Exists(static worker => worker.Rank is not null && !worker.Exited.IsCompleted);
        if (!areRunning || workers.Exists(HasSaved)) return;
        // Ranks that have said what is lost are only slow to exit.
        if (ReadEvents().Values.Any(static events => events.Has(WorkerEventKind.Cancelled))) return;
        string limit = interruption.Second.IsCompleted ? "" : $" within --grace {options.Grace.TotalSeconds:0.###}";
        options.LossSurvived(
            $"the workers of this node had not saved{limit}, and were killed: resume from the latest checkpoint, if there is one");
    }
}
