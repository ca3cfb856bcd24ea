namespace Skein.TestKit;

/// <summary>
/// Test classes that run after the parallel ones of their suite, one at a time. They change or measure the whole process (its environment,
/// allocations or descriptors), or need some work to finish before a short real timeout.
/// </summary>
/// <remarks>xUnit looks for a collection in the test's own assembly, so every test project compiles this file.</remarks>
[CollectionDefinition(nameof(RunsAlone), DisableParallelization = true)]
public sealed class RunsAlone;
