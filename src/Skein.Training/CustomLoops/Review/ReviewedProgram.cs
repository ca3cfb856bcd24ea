using System.Reflection;

namespace Skein.Training.CustomLoops.Review;

/// <summary>The code of the program that is calling a <see cref="DistributedLoop"/>, with its loops over that object.</summary>
internal sealed class ReviewedProgram : IDisposable
{
    // The search for the method that creates the loop ends after this many callers.
    private const int MaxCallers = 6;

    // These bound the delay before training. A larger program is read only from the loop's creation on, or else not at all.
    private const int MaxInstructionsFromMain = 10_000, MaxInstructions = 50_000;

    private readonly MethodBase caller;
    private readonly IReadOnlyCollection<string> registeredNames;
    private readonly HashSet<Instance> loopObjects;

    private ReviewedProgram(ProgramGraph graph, MethodBase caller, IReadOnlyCollection<string> registeredNames)
    {
        this.caller = caller;
        this.registeredNames = registeredNames;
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

    /// <summary>The calls of <c>Mean</c>, <c>Sum</c> and <c>Gather</c>.</summary>
    public List<Operation> Reductions => field ??= Graph.Operations.FindAll(call => call.IsReduction && IsOfThisLoop(call));

    /// <summary>Whether the program reads <c>Rank</c>, and so may work for each rank on purpose.</summary>
    public bool ReadsRank => ListCalls($"get_{nameof(DistributedLoop.Rank)}").Count > 0;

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
            ProgramGraph graph = ProgramGraph.Read(root, MaxInstructions);
            innermost ??= graph;
            if (IsWhole(graph, caller)) return new ReviewedProgram(graph, caller, registeredNames);
        }

        return new ReviewedProgram(innermost!, caller, registeredNames);
    }

    /// <summary>
    /// Reads the program again from <c>Main</c>, because the training's callers often write its results. Returns null if that adds nothing,
    /// or is impossible. Those callers may also train without the loop, which would mislead the rules about gradients and optimizers.
    /// </summary>
    public ReviewedProgram? ReadFromMain()
    {
        if (caller.Module.Assembly.EntryPoint is not { } main || Graph.Operations[0].Frame.Runs(main)) return null;
        try
        {
            ProgramGraph graph = ProgramGraph.Read(main, MaxInstructionsFromMain);
            // The rules would mix up the variables of several loops.
            bool hasOnlyThisLoop = IsWhole(graph, caller) && graph.Operations.Count(LoopSetup.CreatesLoop) == 1;
            return hasOnlyThisLoop ? new ReviewedProgram(graph, caller, registeredNames) : null;
        }
        catch (Exception error) when (error is NotSupportedException || CompiledCode.IsUnreadable(error))
        {
            return null;
        }
    }

    /// <summary>Returns the calls of one of this loop's methods.</summary>
    public List<Operation> ListCalls(string method) =>
        Graph.Operations.FindAll(call => call.CallsLoop(method) && IsOfThisLoop(call));

    /// <summary>Enumerates the operations that read a loop's current epoch, step or batch.</summary>
    public IEnumerable<Operation> ListItems(SourceLoop loop) => Graph.Operations.Where(loop.IsItem);

    /// <summary>Returns whether a loop contains a backward pass or a step.</summary>
    public bool MayTrain(SourceLoop loop) => Graph.Operations.Exists(call => call.IsTraining && loop.Contains(call));

    /// <summary>Returns whether an operation is a branch that may end a loop which trains.</summary>
    public bool LeavesTrainingLoop(Operation branch) => branch.IsBranch && ResumableLoops.Exists(loop =>
        loop.Frame == branch.Frame && branch.Index < loop.Head.Index && loop.Contains(branch)
        && branch.Frame.Flow.Regions.Find(branch.Index).Contains(loop.Head.Index));

    public void Dispose() => Source.Dispose();

    private static bool IsWhole(ProgramGraph graph, MethodBase caller) =>
        graph.Operations.Exists(LoopSetup.CreatesLoop) && graph.Operations.Exists(one => one.Frame.Runs(caller));

    private static bool UsesLoop(Operation call) => call.Called is MethodInfo method && method.DeclaringType == typeof(DistributedLoop);

    private bool IsOfThisLoop(Operation call) => loopObjects.Count == 0 || loopObjects.Overlaps(call.ListObjects(0));

    // One loop over batches may serve for both training and evaluation, as in if (isTraining) optimizer.step().
    private bool IsResumable(SourceLoop loop) => loop.Kind == LoopKind.Epochs || Graph.Operations.Exists(step =>
        step.IsStep && loop.Contains(step) && (loop.Kind == LoopKind.Steps || !DependsOnSetting(loop, step)));

    private static bool DependsOnSetting(SourceLoop loop, Operation step) =>
        new Dependencies(loop, loop.ListConditions(step)).Operations.Any(branch =>
            branch.IsBranch && new Dependencies(loop, [branch], followsConditions: false).FindVariation() == Variation.None);
}
