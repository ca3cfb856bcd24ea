namespace Skein.Workloads.Tasks;

/// <summary>Adapts a built-in or registered <see cref="Workload"/> to the contract of tasks.</summary>
/// <param name="workload">The workload; null if its model is only loaded or saved.</param>
internal sealed class NamedTask(Workload? workload = null) : LearningTask
{
    public override TaskTraits Traits { get; } = new(workload?.Name ?? "", "")
    {
        ExportedInput = ExportedInput.Tensor,
        PredictsFiles = false,
        HasFixedDefaults = workload?.InspectData is null,
    };

    public override Workload? Check(TaskOptions options) => workload;
}
