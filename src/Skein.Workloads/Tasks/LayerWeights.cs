namespace Skein.Workloads.Tasks;

/// <summary>The weights of one layer, or a tensor-parallel rank's part of them.</summary>
/// <param name="Elements">The number of all, without the adapters.</param>
/// <param name="FrozenBytes">The size of the frozen ones.</param>
/// <param name="Trained">The number of the others.</param>
/// <param name="Adapters">The number of the adapters' values, which are float32.</param>
/// <param name="Hidden">The number of the trained weights that belong to hidden matrices.</param>
/// <param name="Recast">The number of the frozen weights that autocast copies, because they have another type.</param>
internal sealed record LayerWeights(double Elements, double FrozenBytes, double Trained, double Adapters, double Hidden, double Recast);
