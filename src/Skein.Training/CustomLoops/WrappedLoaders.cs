using System.Collections;
using System.Reflection;
using System.Runtime.CompilerServices;
using Skein.Core;
using Skein.Core.Numerics;
using TorchSharp.Utils;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Seeds the shuffling of the <c>DataLoader</c>s behind a sequence, such as <c>loader.Select(Augment)</c> or an iterator method over a
/// loader. TorchSharp shuffles with a <see cref="Random"/> that ignores <c>manual_seed</c>, so each rank would otherwise have its own
/// order. A loader that has a seed keeps it.
/// </summary>
internal sealed class WrappedLoaders
{
    // Enough for a chain of LINQ operators around a closure.
    private const int MaxDepth = 8;

    private const BindingFlags InstanceFields =
        BindingFlags.Instance | BindingFlags.Public | BindingFlags.NonPublic | BindingFlags.DeclaredOnly;

    private static readonly FieldInfo SeedField = TorchSharpInternals.FindField(typeof(FisherYatesShuffler), "seed");

    private readonly HashSet<object> visited = new(ReferenceEqualityComparer.Instance);
    private readonly List<FisherYatesShuffler> shufflers = [];

    /// <param name="source">The program's sequence of batches.</param>
    public WrappedLoaders(IEnumerable source)
    {
        Visit(source, depth: 0);
        visited.Clear();
    }

    /// <summary>Until the result is disposed, a loader that begins a pass takes its order from a seed.</summary>
    public IDisposable? Seed(long seed)
    {
        if (shufflers.Count == 0) return null;
        foreach ((int index, FisherYatesShuffler shuffler) in shufflers.Index())
        {
            SeedField.SetValue(shuffler, (int)(new SplitMix64(seed, index).State & int.MaxValue));
        }

        // The program may use the same loaders elsewhere.
        return new OnDispose(() => shufflers.ForEach(static shuffler => SeedField.SetValue(shuffler, null)));
    }

    private void Visit(object? value, int depth)
    {
        if (value is null || depth > MaxDepth || !visited.Add(value)) return;
        if (value is FisherYatesShuffler shuffler && SeedField.GetValue(shuffler) is null) shufflers.Add(shuffler);
        if (value is Delegate function) Visit(function.Target, depth + 1);
        // Collections hold samples, of which there may be millions.
        bool isLazy = value is IEnumerable and not ICollection || value.GetType().IsDefined(typeof(CompilerGeneratedAttribute));
        if (!isLazy) return;
        for (Type? type = value.GetType(); type is not null; type = type.BaseType)
        {
            foreach (FieldInfo field in type.GetFields(InstanceFields).Where(static field => !field.FieldType.IsValueType))
            {
                Visit(field.GetValue(value), depth + 1);
            }
        }
    }
}
