using Skein.Jobs.Planning;

namespace Skein.Cli.Plan;

/// <summary>The part of <c>skein plan</c>'s output that says how many machines a job on a table should get.</summary>
/// <param name="BytesPerSecond">The bandwidth that the plans assume.</param>
/// <param name="LatencySeconds">The latency that they assume.</param>
/// <param name="Plans">The plans, by their number of machines.</param>
internal sealed record MachineReport(double BytesPerSecond, double LatencySeconds, IReadOnlyList<MachinePlan> Plans)
{
    private const double Tolerance = 1.1;

    /// <summary>The fewest machines that are nearly as fast as any number.</summary>
    public int EnoughMachines => Plans.First(plan => plan.Seconds <= Tolerance * Plans.Min(static other => other.Seconds)).Machines;

    public void WriteForPeople(TextWriter writer)
    {
        writer.WriteLine(
            $"the whole job on machines like this one, at {8 * BytesPerSecond / 1e6:N0} Mbit/s and {1000 * LatencySeconds:0.###} ms "
            + "(--bandwidth, --latency):");
        writer.WriteLine("machines  fit workers   seconds  speed-up");
        foreach (MachinePlan plan in Plans)
        {
            writer.WriteLine($"{plan.Machines,8}  {plan.FitWorkers,11}  {plan.Seconds,8:0.0}  {Plans[0].Seconds / plan.Seconds,8:0.00}");
        }

        writer.WriteLine(EnoughMachines == Plans[^1].Machines
            ? $"more than {EnoughMachines} machines may be faster still: raise --workers"
            : $"{Plural.Count(EnoughMachines, "machine")} would be about as fast as any larger number: lower --workers");
    }
}
