using System.Diagnostics;
using Skein.Core.Files;

namespace Skein.Core.Chaos;

/// <summary>
/// The faults injected into this process by its launcher (<c>--chaos</c>); none by default. Thread-safe, except for
/// <see cref="BeforeStep"/>.
/// </summary>
internal sealed class InjectedFaults
{
    /// <summary>The environment variable in which the launcher passes the <see cref="FaultPlan"/> to its ranks.</summary>
    public const string Variable = "SKEIN_CHAOS";

    private readonly FaultPlan? plan;
    private readonly int rank;
    private readonly string directory = "";
    private readonly List<Fault> atSteps = [];
    private volatile TaskCompletionSource? cut;
    private double slowdown = 1;
    private Fault? corruption;

    private InjectedFaults(Func<string, string?> read)
    {
        if (read(Variable) is not { Length: > 0 } told) return;
        plan = FaultPlan.Read(told);
        rank = int.Parse(read("RANK")!, CultureInfo.InvariantCulture);
        directory = read("SKEIN_RUN_DIR")!;
        // A process that was started again has met some of them, and will come by their steps once more.
        atSteps.AddRange(plan.Draw().Select(static faults => faults.First())
            .Where(fault => fault.Step is not null && IsOwn(fault) && (fault.Stays || !FaultPlan.IsLogged(directory, fault, rank))));
        _ = plan.PlayAsync(IsOwn, Befall);
    }

    /// <summary>The injected faults of the current process.</summary>
    public static InjectedFaults OfThisProcess { get; } = new(Environment.GetEnvironmentVariable);

    /// <summary>The current slowdown factor for computation; 1 if no slowdown is injected.</summary>
    public double Slowdown => Volatile.Read(ref slowdown);

    /// <summary>True if ranks are to be connected by what can be cut off.</summary>
    public bool CutsConnections => plan is { CutsConnections: true };

    /// <summary>True if nothing gets through to other processes, or from them.</summary>
    public bool IsCutOff => cut is not null;

    /// <summary>Ends when something gets through to other processes again; has ended where it does.</summary>
    public Task Reconnection => cut?.Task ?? Task.CompletedTask;

    /// <summary>Injects the faults that are scheduled before a training step.</summary>
    /// <param name="step">Its number, from 1.</param>
    /// <param name="flipBit">Flips the parameter bit selected by the given random number, and returns a description of it.</param>
    public void BeforeStep(long step, Func<long, string> flipBit)
    {
        if (plan is null) return;
        foreach (Fault fault in atSteps.Where(fault => fault.Step <= step).ToArray())
        {
            atSteps.Remove(fault);
            Befall(fault);
        }

        if (Interlocked.Exchange(ref corruption, null) is { } flip) plan.Log(directory, flip, rank, flipBit(flip.Draw));
    }

    // The launcher sees to what befalls processes at a time.
    private bool IsOwn(Fault fault) =>
        (fault.Rank ?? rank) == rank && (fault.Step is not null || fault.Kind is not (FaultKind.Kill or FaultKind.Stop));

    private void Befall(Fault fault)
    {
        if (fault.Kind != FaultKind.Corrupt) plan!.Log(directory, fault, rank);
        switch (fault.Kind)
        {
            case FaultKind.Kill:
                Process.GetCurrentProcess().Kill();
                break;
            case FaultKind.Slow:
                Volatile.Write(ref slowdown, fault.Factor);
                _ = EndAsync(fault, () => Volatile.Write(ref slowdown, 1));
                break;
            case FaultKind.Partition:
                var isolation = new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously);
                cut = isolation;
                _ = EndAsync(fault, () =>
                {
                    cut = null;
                    isolation.SetResult();
                });
                break;
            case FaultKind.Corrupt:
                corruption = fault;
                break;
            case FaultKind.DiskFull:
                DurableFile.SimulatesFullDisk = true;
                _ = EndAsync(fault, () => DurableFile.SimulatesFullDisk = false);
                break;
            case FaultKind.Stop:
            default:
                throw new InvalidOperationException($"the fault {fault.Kind} cannot be injected from inside the target process");
        }
    }

    private async Task EndAsync(Fault fault, Action end)
    {
        if (fault.Length is not { } length) return;
        // What has begun late, as in a process that was started again, ends when it would have.
        TimeSpan rest = fault.Step is null ? fault.At + length - plan!.Elapsed : length;
        if (rest > TimeSpan.Zero) await Task.Delay(rest).ConfigureAwait(false);
        end();
    }
}
