namespace Skein.Workloads.Tasks;

/// <summary>Creates workloads that can be validated before their data is read.</summary>
internal static class DeferredWorkload
{
    /// <summary>Stands for the factory of a model in an outline.</summary>
    public static nn.Module<Tensor, Tensor> Unfitted<T>(T _) =>
        throw new InvalidOperationException("the model depends on its data: use the fitted workload");

    /// <summary>Returns the outline, which calls <paramref name="fit"/> once, when its data is first inspected or loaded.</summary>
    public static Workload FittedBy(this Workload outline, Func<Workload> fit)
    {
        var fitted = new Lazy<Workload>(fit);
        return outline with
        {
            InspectData = () => fitted.Value.InspectData!(),
            PrepareAsync = cancellationToken => fitted.Value.PrepareAsync!(cancellationToken),
            LoadDataAsync = cancellationToken => fitted.Value.LoadDataAsync(cancellationToken),
        };
    }

    /// <summary>Returns a workload that has been fitted to its data, with the report of that data and the way to load it.</summary>
    public static Workload WithData(this Workload workload, IReadOnlyList<string> report, Func<CancellationToken, TrainingData> load) =>
        workload = workload with
        {
            InspectData = () => new(workload, report),
            PrepareAsync = cancellationToken => Task.FromResult(load(cancellationToken) with { Fitted = workload }),
        };
}
