namespace Skein.Hosting.Launching;

/// <content>The watch over workers that come and go.</content>
internal sealed partial class WorkerGroup
{
    private async Task<LaunchOutcome> WaitForElasticEndAsync(
        NodeRendezvous nodes, LaunchOptions options, Func<int, int, WorkerProcess> startAgain, Interruption interruption)
    {
        List<WorkerProcess> running = [.. workers.Where(static worker => worker.Rank is not null)];
        // Waited for alongside the workers, so that one rank's back-off does not hide another's exit.
        List<(WorkerProcess Lost, Task Delay)> backingOff = [];
        var policy = new RestartPolicy(options);
        var isDone = false;
        var hasEndedHere = false;
        while (running.Count + backingOff.Count > 0)
        {
            List<Task> news = [.. running.Select(static worker => worker.Exited), .. backingOff.Select(static entry => entry.Delay)];
            if (!isDone) news.Add(nodes.Done);
            await UntilAsync(Task.WhenAny(news)).ConfigureAwait(false);
            if (Ended(nodes, interruption) is { } outcome) return outcome;
            isDone |= nodes.Done.IsCompleted;
            foreach (var worker in running.Where(static worker => worker.Exited.IsCompleted).ToArray())
            {
                running.Remove(worker);
                var code = await worker.Exited.ConfigureAwait(false);
                hasEndedHere |= code == 0;
                isDone |= hasEndedHere;
                if (isDone) continue;

                // Report it first: the other ranks wait for every process that might still be alive.
                nodes.ReportEnded(worker.Rank!.Value, worker.Restarts);
                // A replacement that refuses the job, as when its data differs, must not end the workers that hold the state.
                if (code == RestartPolicy.BadUsage && worker.Restarts > 0 && running.Count > 0)
                {
                    options.LossSurvived($"{Describe(worker)}, and the job continues without it");
                    continue;
                }

                if (policy.Decide(worker.Rank.Value, code, worker.Lifetime) is not { } restart) return worker.Outcome;

                options.LossSurvived($"{Describe(worker)}, {restart}");
                backingOff.Add((worker, Task.Delay(restart.Delay, clock)));
            }

            if (isDone) backingOff.Clear();
            foreach (var entry in backingOff.Where(static entry => entry.Delay.IsCompleted).ToArray())
            {
                backingOff.Remove(entry);
                // While this node is cut off from the store, no worker could join from here.
                var restarts = nodes.CountStartAsync(entry.Lost.Rank!.Value);
                await UntilAsync(restarts).ConfigureAwait(false);
                if (Ended(nodes, interruption) is { } end) return end;
                running.Add(await ReplaceAsync(entry.Lost, await restarts.ConfigureAwait(false), startAgain).ConfigureAwait(false));
            }

            if (!isDone) continue;
            Task<int?> ending = EndWaitingAsync(nodes, running, hasEndedHere);
            await UntilAsync(ending).ConfigureAwait(false);
            if (!ending.IsCompletedSuccessfully || await ending.ConfigureAwait(false) is not { } abandoned) continue;
            string failure = $"rank {abandoned} waits for the other ranks, but one has ended without joining it: train on every rank, or "
                + "give a Trainer of one rank Strategy = new SingleProcess()";
            return new LaunchOutcome(1, null, failure);
        }

        return await FinishAsync(nodes, options, interruption).ConfigureAwait(false);

        Task UntilAsync(Task task) => Task.WhenAny(task, interruption.First, nodes.Failure);
    }

    /// <summary>Ends those who wait to join a job that is done.</summary>
    /// <param name="nodes">The job's launchers.</param>
    /// <param name="running">This node's workers.</param>
    /// <param name="hasEndedHere">Whether one of this node's workers has ended the job, so that the others may only be slower.</param>
    /// <returns>A rank that waits although the job has never begun, so that its work is not done; or null.</returns>
    private async Task<int?> EndWaitingAsync(NodeRendezvous nodes, IReadOnlyList<WorkerProcess> running, bool hasEndedHere)
    {
        var ranks = await nodes.ProcessesAsync().ConfigureAwait(false);
        while (ranks.Count == 0 && running.Where(static worker => !worker.Exited.IsCompleted).ToArray() is [_, ..] alive)
        {
            foreach (var worker in alive)
            {
                if (await nodes.HasJoinedAsync(worker.Rank!.Value).ConfigureAwait(false)) return worker.Rank;
            }

            if (!hasEndedHere) break;
            await Task.WhenAny(alive[0].Exited, Task.Delay(TimeSpan.FromMilliseconds(100), clock)).ConfigureAwait(false);
        }

        foreach (var worker in running.Where(worker => !ranks.Contains((worker.Rank!.Value, worker.Restarts))))
        {
            worker.Signal(ProcessSignal.Kill);
        }

        return null;
    }

    /// <summary>Lets an elastic job go on without this node, whose workers have ended, or end if they have saved.</summary>
    private Task LeaveOthersAsync(NodeRendezvous nodes, LaunchOutcome outcome, bool endsJob)
    {
        foreach (var worker in workers)
        {
            if (worker.Rank is { } rank) nodes.ReportEnded(rank, worker.Restarts);
        }

        return nodes.LeaveAsync(outcome, endsJob);
    }
}
