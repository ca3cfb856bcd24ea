namespace Skein.Training.Tests;

/// <summary>IntelliSense lists the types that users write, and not the plumbing that other packages need.</summary>
public sealed class VisibleTypeTests
{
    // Before raising the limit, consider whether a new type should be internal.
    [Fact]
    public void The_main_namespace_stays_small() => Assert.InRange(
        typeof(Trainer).Assembly.GetExportedTypes().Count(static type => !type.IsNested && type.Namespace == typeof(Trainer).Namespace),
        1,
        88);
}
