using System.Collections;

namespace Skein.Training.CustomLoops.Review;

/// <summary>A <c>foreach</c> over <c>Epochs</c>, <c>Steps</c> or <c>Batches</c>, or over a lazy sequence that is based on them.</summary>
/// <param name="Call">The call of one of those methods.</param>
/// <param name="Head">The call of <c>MoveNext</c>, in which checkpoints are saved.</param>
/// <param name="First">The index of the body's first instruction.</param>
/// <param name="Last">The index of the branch back to the body.</param>
internal sealed record SourceLoop(Operation Call, Operation Head, int First, int Last)
{
    // A Debug build may copy the result of MoveNext through a variable before it branches.
    private const int MaxConditionLength = 3;

    private readonly Dictionary<Operation, List<Operation>> knownConditions = [];

    public LoopKind Kind => FindKind(Call)!.Value;

    public Frame Frame => Head.Frame;

    /// <summary>The operations with which an iteration starts.</summary>
    public IEnumerable<Operation> Starts => Frame.ListFirst(First);

    /// <summary>Returns whether an operation reads the current epoch, step or batch.</summary>
    public bool IsItem(Operation operation) => operation.Called?.Name == "get_Current" && Contains(operation)
        && operation.ListObjects(0).Exists(source => source.LoopCall == Call);

    /// <summary>Returns the kind of loop that an operation creates; or null.</summary>
    public static LoopKind? FindKind(Operation call)
    {
        if (call.CallsLoop(nameof(DistributedLoop.Epochs))) return LoopKind.Epochs;
        if (call.CallsLoop(nameof(DistributedLoop.Steps))) return LoopKind.Steps;
        return call.CallsLoop(nameof(DistributedLoop.Batches)) ? LoopKind.Batches : null;
    }

    /// <summary>Enumerates the loops whose heads are among some operations. An inner loop's head precedes the outer loop's.</summary>
    public static IEnumerable<SourceLoop> Find(IEnumerable<Operation> operations)
    {
        foreach (Operation head in operations.Where(static operation => operation.Calls(typeof(IEnumerator), nameof(IEnumerator.MoveNext))))
        {
            if (ListEnumerators(head).Find(static source => source.LoopCall is not null)?.LoopCall is not { } call) continue;
            MethodFlow flow = head.Frame.Flow;
            int last = Array.FindIndex(flow.Code, head.Index, static instruction => instruction.Target is not null);
            bool jumpsBack = last > 0 && last - head.Index <= MaxConditionLength && flow.Code[last].Target < head.Instruction.Offset;
            if (jumpsBack) yield return new SourceLoop(call, head, flow.IndexOf(flow.Code[last].Target!.Value), last);
        }
    }

    /// <summary>Returns whether an operation runs inside the loop, in its method or in one that it calls.</summary>
    public bool Contains(Operation? operation) => operation?.FindCallIn(Frame) is { } call && call.Index >= First && call.Index <= Last;

    /// <summary>Returns the branches that decide whether an operation runs in an iteration. They exclude a <c>break</c>.</summary>
    public List<Operation> ListConditions(Operation operation)
    {
        if (knownConditions.TryGetValue(operation, out List<Operation>? conditions)) return conditions;
        knownConditions[operation] = conditions = [];
        for (Operation? call = operation; Contains(call); call = call.Frame.Caller)
        {
            Frame frame = call!.Frame;
            BranchRegions regions = frame.Flow.Regions;
            for (int i = frame == Frame ? First : 0; i < call.Index; i++)
            {
                if (frame.Operations[i] is not { IsBranch: true } branch || !regions.Find(i).Contains(call.Index)) continue;
                if (frame != Frame || regions.FindJoin(i) <= Last) conditions.Add(branch);
            }
        }

        return conditions;
    }

    // A Release build keeps the enumerators of consecutive loops in one variable, which it sets just before it jumps to the head.
    private static List<Instance> ListEnumerators(Operation head)
    {
        IEnumerable<Write> writes = head.Operands[0].SelectMany(static load => load.Reads).SelectMany(static slot => slot.Writes);
        Write? latest = writes.Where(write => write.Operation.Frame == head.Frame && write.Operation.Index < head.Index)
            .MaxBy(static write => write.Operation.Index);
        return latest is null ? head.ListObjects(0) : Instance.Dereference(latest.Sources);
    }
}
