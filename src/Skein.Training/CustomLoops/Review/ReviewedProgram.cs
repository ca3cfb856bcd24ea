using System.Reflection;

namespace Skein.Training.CustomLoops.Review;

/// <summary>The code of the program that is calling a <see cref="DistributedLoop"/>, with its loops over that object.</summary>
internal sealed class ReviewedProgram : IDisposable
{
    // The search for the method that creates the loop ends after this many callers.
    private const int MaxCallers = 6;

    private readonly HashSet<Instance> loopObjects;

    private ReviewedProgram(ProgramGraph graph, MethodBase caller, IReadOnlyCollection<string> registeredNames)
    {
        Graph = graph;
        Setup = new LoopSetup(graph, registeredNames);
        // The graph may contain other DistributedLoops, with other options.
        IEnumerable<Operation> calls = graph.Operations.Where(call => call.Frame.Runs(caller) && UsesLoop(call));
        loopObjects = [.. calls.SelectMany(static call => call.ListObjects(0))];
        Loops = [.. SourceLoop.Find(graph.Operations).Where(loop => IsOfThisLoop(loop.Call))];
    }

    public ProgramGraph Graph { get; }

    public LoopSetup Setup { get; }

    public List<SourceLoop> Loops { get; }

    public SourceNames Source { get; } = new();

    /// <summary>The loops between whose iterations a job can resume. They exclude those that may be evaluations.</summary>
    public List<SourceLoop> ResumableLoops => field ??= Loops.FindAll(IsResumable);

    /// <summary>Reads the program from the method that creates the loop. Returns null if no method of a program is on the stack.</summary>
    /// <param name="callers">The program's methods on the stack, from the innermost.</param>
    /// <param name="registeredNames">The names in the loop's extra state.</param>
    public static ReviewedProgram? Read(MethodBase[] callers, IReadOnlyCollection<string> registeredNames)
    {
        if (callers is not [MethodBase caller, ..]) return null;
        ProgramGraph? innermost = null;
        // After an await, the stack no longer leads back to Main.
        IEnumerable<MethodBase?> roots = callers.Take(MaxCallers).Append(caller.Module.Assembly.EntryPoint);
        foreach (MethodBase root in roots.OfType<MethodBase>().Distinct())
        {
            ProgramGraph graph = ProgramGraph.Read(root);
            innermost ??= graph;
            bool isWhole = graph.Operations.Exists(LoopSetup.CreatesLoop) && graph.Operations.Exists(one => one.Frame.Runs(caller));
            if (isWhole) return new ReviewedProgram(graph, caller, registeredNames);
        }

        return new ReviewedProgram(innermost!, caller, registeredNames);
    }

    /// <summary>Returns the calls of one of this loop's methods.</summary>
    public List<Operation> ListCalls(string method) =>
        Graph.Operations.FindAll(call => call.CallsLoop(method) && IsOfThisLoop(call));

    public void Dispose() => Source.Dispose();

    private static bool UsesLoop(Operation call) => call.Called is MethodInfo method && method.DeclaringType == typeof(DistributedLoop);

    private bool IsOfThisLoop(Operation call) => loopObjects.Count == 0 || loopObjects.Overlaps(call.ListObjects(0));

    // One loop over batches may serve for both training and evaluation, as in if (isTraining) optimizer.step().
    private bool IsResumable(SourceLoop loop) => loop.Kind == LoopKind.Epochs || Graph.Operations.Exists(step =>
        step.IsStep && loop.Contains(step) && (loop.Kind == LoopKind.Steps || !DependsOnSetting(loop, step)));

    private static bool DependsOnSetting(SourceLoop loop, Operation step) =>
        new Dependencies(loop, loop.ListConditions(step)).Operations.Any(branch =>
            branch.IsBranch && new Dependencies(loop, [branch], followsConditions: false).FindVariation() == Variation.None);
}
