namespace Skein.Export.Lowering;

/// <summary>
/// The current contents of a traced tensor. ONNX has no mutation, so a write into a view becomes a scatter into the tensor that owns the
/// memory, and the other views of that tensor are derived again when they are next read.
/// </summary>
internal sealed class TensorSlot
{
    private readonly TensorSlot? parent;
    private readonly Func<Value, Value>? derive;
    private readonly TensorSlot root;
    private Value contents;
    private int version;

    /// <summary>Creates a tensor that owns its memory.</summary>
    /// <param name="contents">Its value.</param>
    /// <param name="persistent">What to call it if it outlives the forward pass, so that a write would change later calls.</param>
    public TensorSlot(Value contents, string? persistent = null) => (this.contents, root, Persistent) = (contents, this, persistent);

    /// <summary>Creates a view.</summary>
    /// <param name="contents">Its value.</param>
    /// <param name="parent">The tensor that it views.</param>
    /// <param name="derive">Applies the view to any tensor of the parent's shape.</param>
    public TensorSlot(Value contents, TensorSlot parent, Func<Value, Value> derive) =>
        (this.contents, this.parent, this.derive, root, version, Persistent) =
        (contents, parent, derive, parent.root, parent.root.version, parent.Persistent);

    public string? Persistent { get; }

    /// <summary>Views that share no element with this one, such as the other results of a split.</summary>
    public IReadOnlyList<TensorSlot> Disjoint { get; set; } = [];

    public Value Read()
    {
        if (version != root.version) (contents, version) = (derive!(parent!.Read()), root.version);
        return contents;
    }

    public void Write(Value value)
    {
        if (root != this)
        {
            root.contents = IndexingRules.Put(root.contents, PositionsIn(IndexingRules.Positions(root.contents)), value);
            foreach (TensorSlot other in Disjoint.Where(other => other.version == root.version)) other.version++;
        }

        (contents, version) = (value, ++root.version);
    }

    private Value PositionsIn(Value all) => parent is null ? all : derive!(parent.PositionsIn(all));
}
