namespace Skein.Workloads.Tasks;

/// <summary>Creates workloads that can be validated before their data is read.</summary>
internal static class DeferredWorkload
{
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
}
