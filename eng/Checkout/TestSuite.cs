namespace Skein.Checkout;

/// <summary>The tests of one project that run in one process.</summary>
/// <param name="Project">The project's folder in <c>tests</c>.</param>
/// <param name="Options">The arguments for xUnit that select the tests.</param>
internal sealed record TestSuite(string Project, params string[] Options)
{
    /// <summary>The name of its summary and its logs.</summary>
    public string Name { get; init; } = Project;

    /// <summary>The part that it runs for.</summary>
    public string Part { get; init; } = "";

    /// <summary>Whether no other suite may run at the same time.</summary>
    public bool RunsAlone { get; init; }

    /// <summary>Additional environment variables, as <c>NAME=VALUE</c>. Lazy, so that other suites run during a slow preparation.</summary>
    public Lazy<string[]> Variables { get; init; } = new([]);
}
