namespace Skein.Training.Optimizers;

/// <summary>
/// Declares that a custom optimizer gives the same result on flat shards and slices of parameters as on whole ones. ZeRO and tensor
/// parallelism then accept it, even if its code reads shapes or computes norms. A purely elementwise optimizer needs no attribute.
/// </summary>
[AttributeUsage(AttributeTargets.Class, Inherited = false)]
internal sealed class ShardableOptimizerAttribute : Attribute;
