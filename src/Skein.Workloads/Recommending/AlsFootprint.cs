using Skein.Training;

namespace Skein.Workloads.Recommending;

/// <summary>Estimates the memory of a worker's interactions and of its <see cref="AlsLearner"/>.</summary>
internal static class AlsFootprint
{
    private const double CellBytes = sizeof(int) + sizeof(float);

    // A user's identifier, and the starts of its three rows.
    private const double UserBytes = 16 + (3 * sizeof(int));

    // A row as it was read and sent to its user's rank.
    private const double ReadRowBytes = 16;

    // The learner's current and next vectors, and the model's. A checkpoint or the weights' file, and the exchange, copy them again.
    private const int HeldItemCopies = 3, SavedItemCopies = 1, ExchangedItemCopies = 1;

    // An item's string without its characters, its entry in the index of names, its popularity and the start of its row.
    private const double ItemBytes = 32 + 32 + 16;

    // The model's description holds a small catalog too, as JSON nodes and as text. Reading a large one leaves some garbage.
    private const double DescribedNameCopies = 2, FiledNameCopies = 1.25;

    // Names that several workers have read go to their owners, and from there to all.
    private const double ExchangedNameCopies = 2;

    // An initial model's names are read for the catalog and for its ranker, and its vectors as a tensor and as an array.
    private const double InitialCopies = 2;

    public static MemoryNeed Estimate(LogSummary log, int factors, bool hasInitial, MemoryUse use)
    {
        double vector = sizeof(float) * factors;
        double ownRows = (double)log.Rows / use.Mesh[MeshShape.Data];
        double ownUsers = (double)log.Users / use.Mesh[MeshShape.Data];

        // Repeated rows share a cell, so only the array that held the rows is certain, and not the pairs by item.
        int furtherCells = log.LearnsHeldOut ? 2 : 1;
        var pairs = new MemoryNeed(ownRows * CellBytes, ownRows * ((furtherCells * CellBytes) + ReadRowBytes));
        var users = new MemoryNeed(ownUsers * (vector + UserBytes));

        double names = log.Items.Sum(static name => ItemBytes + (sizeof(char) * name.Length));
        double nameCopies = CatalogFile.IsNeeded(log.Catalog) ? FiledNameCopies : DescribedNameCopies;
        double vectors = vector * log.Catalog.Length;
        var items = new MemoryNeed(HeldItemCopies * vectors, (SavedItemCopies * vectors) + (nameCopies * names));
        double exchanged = use.Workers > 1 ? (ExchangedItemCopies * vectors) + (ExchangedNameCopies * names) : 0;
        double initial = hasInitial ? InitialCopies * (vectors + names) : 0;
        return pairs + users + items + MemoryNeed.Perhaps(exchanged + initial);
    }
}
