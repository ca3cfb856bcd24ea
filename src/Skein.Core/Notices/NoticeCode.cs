namespace Skein;

/// <summary>
/// The codes of notices, which <c>docs/reference/errors.md</c> explains. Their names are released in kebab case, so never rename one.
/// <see cref="Notice"/> tells the groups apart by their first members, so add a code at the end of its group.
/// </summary>
internal enum NoticeCode
{
    // Notes on reading.
    TableLayout, RenamedColumn, ColumnType, AmbiguousValues, MissingValues, BadRows, UnusedFile, UnusedColumn, UnusedRows, AdjustedImages,
    AdjustedAnnotations, AdjustedExamples, Streaming, UndividedRows,

    // Notes on the split and the model.
    HeldOutRows, Duplicates, InferredTarget, ChangedVocabulary, ModelChoice, OptionEffect, NotReproducible, TokenizerDifference,
    ScoreCaveat, UnusedTensorCores,

    // Notes on predictions and other output.
    UnseenValues, OutOfRange, ChangedNotation, ShortHistory, FewResults, DeviceThreshold, Export, WorkloadNote, EscapedCells,

    // Warnings about the model or its metrics.
    TargetLeakage, GroupLeakage, TimeLeakage, DuplicateLeakage, AlreadyTrained, FewHeldOut, RareClass, SuspectLabels, UnknownLabels,
    MissingLabels, TargetRange, ImageRange, SmallObjects, Truncated, UnusedContent, Tokenization, TimeLimit, WorseThanBaseline,
    WorseThanInitial, WorkloadWarning, AssumedThreshold, LowMemory, MissingLibrary, WorseRound, AbsentSite,
    SuspectIdentifiers, AssumedOrientation, MirroredClasses, ForgottenClasses, BoxLimit, OnlyCounters, AbsentContext, UnevenWeights,

    // Warnings about the running job.
    SharedGpu, Storage, Checkpoint, NothingToResume, ChangedSettings, ResumedStudy, WorkerLost, NoProgress, SkippedRound, RuntimeEvent,
    PreviousModel,

    // Warnings that follow from the settings alone.
    UnusedOption, PersonalModels, SlowSecureSum, SeededNoise, ExactSampleCount, OutsideGuarantee, LargeDelta, LargeNoise, BudgetSpent,
    UnfinishedRun, UnderstatedEpsilon, WithheldScore,
}
