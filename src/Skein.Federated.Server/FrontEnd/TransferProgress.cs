using System.Diagnostics;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>Tells the training of a transfer that takes long, once a second at most. Not thread-safe.</summary>
internal sealed class TransferProgress(ITrainingGrain training, Transfer transfer)
{
    private readonly Stopwatch sinceReport = Stopwatch.StartNew();

    /// <summary>Says that so many bytes of the vector are through.</summary>
    public Task ReportAsync(long bytes)
    {
        if (sinceReport.Elapsed < TimeSpan.FromSeconds(1)) return Task.CompletedTask;
        sinceReport.Restart();
        return training.ProgressAsync(transfer, bytes);
    }
}
