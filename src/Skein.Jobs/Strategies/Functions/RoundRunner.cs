using Skein.Training.Loop;

namespace Skein.Jobs.Strategies.Functions;

/// <summary>Takes all workers through a round. After SIGTERM, it has them save where they are, and a resumed job continues there.</summary>
/// <param name="invoker">Calls the functions.</param>
/// <param name="files">The job's files.</param>
/// <param name="control">Says whether a cancellation must save.</param>
/// <param name="grace">The time for that.</param>
internal sealed class RoundRunner(Invoker invoker, RoundFiles files, FitControl control, TimeSpan grace)
{
    // The rest of the grace period is for the driver's own files.
    private const double WorkersShare = 2.0 / 3;

    private bool isFirstRound = true;

    /// <summary>Returns the finished round; null if it was stopped, and its progress is stored.</summary>
    /// <exception cref="OperationCanceledException">It was cancelled without a save.</exception>
    public async Task<RoundProgress?> RunAsync(Invocation request, int workers, CancellationToken cancellationToken)
    {
        RoundProgress round = (isFirstRound ? Resume(request) : null) ?? RoundProgress.Begin(request, workers);
        isFirstRound = false;
        using var abandon = new CancellationTokenSource();
        var parallel = new ParallelOptions { MaxDegreeOfParallelism = workers, CancellationToken = abandon.Token };
        Task training = Parallel.ForAsync(0, workers, parallel, (worker, token) => TrainAsync(round, worker, cancellationToken, token));
        await training.WaitAsync(cancellationToken).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        if (!cancellationToken.IsCancellationRequested)
        {
            await training;
            return round;
        }

        bool saves = control.SavesOnStop(cancellationToken);
        if (saves) control.IsSavingToStop = true;
        abandon.CancelAfter(saves ? WorkersShare * grace : TimeSpan.Zero);
        invoker.StopRetrying();
        if (saves) files.RequestStop(round.Request.Until);
        await training.ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        if (!saves) throw new OperationCanceledException(cancellationToken);
        if (Enumerable.Range(0, workers).All(round.HasFinished)) return round;

        files.WriteProgress(round with { Invocations = invoker.Invocations, Retries = invoker.Retries, Seconds = invoker.Seconds });
        Messages.Inform($"the functions have saved {Describe(round)}");
        return null;
    }

    private static string Describe(RoundProgress round)
    {
        long from = round.Request.From.Step;
        long taken = round.Workers.Sum(worker => worker.Reached.Step - from);
        long all = round.Workers.Length * (round.Request.Until.Step - from);
        return $"{taken} of the {all} local steps that the workers take after step {from}";
    }

    /// <summary>Returns the round that a stopped driver has left; null if there is none to continue.</summary>
    private RoundProgress? Resume(Invocation request)
    {
        if (files.FindProgress(request.From) is not { } stored) return null;
        if (!stored.Matches(request))
        {
            NoticeLog.Raise(NoticeCode.ChangedSettings,
                $"the options or the data have changed, so the functions repeat {Describe(stored)}");
            return null;
        }

        // The round keeps that driver's file names. Its late invocations can only write what this one's would.
        StateKey until = stored.Request.Until;
        files.WithdrawStop(until);
        invoker.Invocations = stored.Invocations;
        invoker.Retries = stored.Retries;
        invoker.Seconds = stored.Seconds;
        return stored with { Request = request with { Until = until } };
    }

    /// <summary>Takes one worker through the round, in as many invocations as the time limit requires.</summary>
    private async ValueTask TrainAsync(RoundProgress round, int worker, CancellationToken stopping, CancellationToken abandoning)
    {
        try
        {
            while (!round.HasFinished(worker) && !stopping.IsCancellationRequested)
            {
                InvocationResult result = await invoker.InvokeAsync(round.CreateRequest(worker), abandoning);
                round.Add(worker, result);
            }
        }
        catch (Exception error) when (error is IOException or UsageException && stopping.IsCancellationRequested)
        {
            // The other workers can still save.
        }
    }
}
