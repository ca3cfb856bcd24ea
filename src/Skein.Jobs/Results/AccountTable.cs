using Skein.Training.Reports;
using Skein.Training.Telemetry;

namespace Skein.Jobs.Results;

/// <summary>The table of <c>--where</c>: a row for each part of a mean step, a column for each worker.</summary>
internal static class AccountTable
{
    private static readonly (string Name, Func<StepAccount, double> Of)[] Rows =
    [
        Phase("data", static phases => phases.Data),
        Phase("forward", static phases => phases.Forward),
        Phase("backward", static phases => phases.Backward),
        Phase("gradient copies", static phases => phases.Copies),
        Phase("communication wait", static phases => phases.Communication),
        Phase("optimizer", static phases => phases.Optimizer),
        Phase("checkpoints", static phases => phases.Checkpoint),
        Phase("other", static phases => phases.Other - phases.Copies),
        ("wall time", static account => account.WallTime.TotalMilliseconds),
        ("  waiting for CPU", static account => account.CoreWait.TotalMilliseconds),
        ("  in the kernel", static account => account.KernelTime.TotalMilliseconds),
        ("page faults (count)", static account => account.PageFaults),
    ];

    /// <summary>Returns the table of all workers' accounts, from this one's. All of them call it.</summary>
    public static string Gather(Strategy strategy, StepAccount own)
    {
        double[] mine = [.. Rows.Select(row => row.Of(own) / Math.Max(1, own.Steps))];
        double[][] workers = [.. strategy.Gather(mine)];
        return string.Join('\n', Rows
            .Select((row, place) => Line(row.Name, workers.Select(worker => $"{worker[place]:0.000}")))
            .Prepend(Line("ms per step", workers.Select(static (_, rank) => $"rank {rank}"))));
    }

    private static (string, Func<StepAccount, double>) Phase(string name, Func<StepPhases, TimeSpan> of) =>
        (name, account => of(account.Phases).TotalMilliseconds);

    private static string Line(string name, IEnumerable<string> cells) =>
        $"{name,-20}{string.Concat(cells.Select(static cell => $" {cell,10}"))}";
}
