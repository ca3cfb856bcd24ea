namespace Skein.Data.Migrations;

/// <summary>
/// How an earlier release read, split and preprocessed data. Its unfinished runs did not store their rows or features, so a resume computes
/// them again under the same rules. Only the migration of a stored run selects any but <see cref="Latest"/>. New runs always get today's
/// behaviour and store their decisions, so no rule or version will ever be added.
/// </summary>
/// <param name="Version">From 1 to <see cref="LatestVersion"/>.</param>
internal sealed record DataRuleSet(int Version)
{
    public const int LatestVersion = 7;

    /// <summary>The rules of new runs.</summary>
    public static DataRuleSet Latest { get; } = new(LatestVersion);

    /// <summary>The rules of a run or a checkpoint that records none.</summary>
    public static DataRuleSet OfUnmarkedRun { get; } = new(1);

    /// <summary>The rules of a study that records none.</summary>
    public static DataRuleSet OfUnmarkedStudy { get; } = new(2);

    /// <summary>The rules of a federation whose coordinator sends none.</summary>
    public static DataRuleSet OfUnmarkedFederation { get; } = new(2);

    /// <summary>The rules from which a coordinator takes its defaults, if its stored training records none.</summary>
    public static DataRuleSet OfUnmarkedDefaults { get; } = new(4);

    /// <summary>The rules by which a site has split its data, if its history records none.</summary>
    public static DataRuleSet OfUnmarkedSite { get; } = new(5);

    /// <summary>The rules by which a named workload split its text up to 0.6.0, without recording them.</summary>
    public static DataRuleSet OfNamedWorkloads { get; } = new(5);

    /// <summary>The rules of a program up to 0.6.0 that prepared data itself and named none; see <see cref="ProgramRules"/>.</summary>
    public static DataRuleSet OfPrograms { get; } = new(2) { TrainsOnTestedRows = true };

    /// <summary>The rules by which a language model is evaluated if it learned instructions, and has no template for them.</summary>
    public static DataRuleSet OfUnsavedPromptFormat { get; } = new(4);

    /// <summary>Whether new runs have later rules.</summary>
    public bool IsOlderThanLatest => !Since(LatestVersion);

    // Reading
    public bool HoldsOutFilesByName => Since(2);
    public bool KeepsDeclaredStrings => Since(3);
    public bool KeepsOpeningQuotes => Since(3);
    public bool KeepsStringsApart => Since(4);
    public bool DetectsCsvDialect => Since(4);
    public bool ReadsFormatsAlike => Since(5);
    public bool ReadsUnsignedVectors => Since(7);
    public bool InfersUnits => Since(6);
    public bool ReadsDashedCents => Since(6);
    public bool SettlesNotationPerTable => Since(7);
    public bool InfersKeysFromValues => Since(7);

    // The split of images and texts. The earlier draws are in the Migrations folders.
    public bool SharesHoldOut => Since(6);

    // A corpus includes its Zstandard, bzip2 and WikiExtractor files, whose markup is not learned.
    public bool UnpacksCorpora => Since(6);

    // The split of a table
    public bool KeepsDuplicatesTogether => Since(2);
    public bool DividesLargeTables => Since(3);
    public bool ToleratesChanceCopiesAcrossGroups => Since(3);
    public bool TrainsOnTestedRows { get => field || Since(4); private init; }
    public bool RefitsFrequentInputs => Since(4);
    public bool RefitsInElasticJobs => Since(5);

    // The encoders and the target of a table
    public bool IgnoresPlaceholderDates => Since(2);
    public bool OffsetsNarrowNumbers => Since(2);
    public bool LogScalesSkewedNumbers => Since(2);
    public bool KeepsCaseOfMolecules => Since(2);
    public bool ClampsExtremeTargets => Since(2);
    public bool DetectsSkewedTargets => Since(2);
    public bool StandardizesLinearInputs => Since(3);
    public bool LeavesOutLinearInfinities => Since(5);
    public bool CountsNgrams => Since(4);
    public bool ProbesText => Since(5);
    public bool NormalizesText => Since(5);
    public bool CountsCategoriesExactly => Since(5);
    public bool FindsIntegerKeys => Since(6);
    public bool SamplesKeysAndRareOutcomes => Since(7);
    public bool TestsTailsForOutliers => Since(6);

    // The meaning of a checkpoint's best loss, and of its position in an epoch
    public bool WeightsClassesWhenStopping => Since(3);
    public bool SpreadsBatchesOverManyRanks => Since(5);

    // Anomalies. The stored rows are among the tensors of a checkpoint.
    public bool ModelsSeriesContext => Since(3);
    public bool StoresNeighborRows => Since(3);
    public bool LeavesOutRowNames => Since(4);

    // Forecasts
    public bool AdjustsSeries => Since(3);
    public bool InfersNumberedPeriods => Since(3);
    public bool ReadsEvents => Since(3);
    public bool SkipsClosedTimes => Since(5);
    public bool ScreensForecastColumns => Since(6);

    // Images
    public bool ChecksImageSplits => Since(2);
    public bool FitsRangeOfDeepImages => Since(2);
    public bool DividesLargeImageSets => Since(3);
    public bool ChecksumsBoxLabels => Since(3);
    public bool WeighsBoxOrientation => Since(3);
    public bool PadsDetectorImages => Since(7);
    public bool StreamsLargeImageSets => Since(5);
    public bool KeepsScanGeometry => Since(7);
    public bool LeavesOutScouts => Since(7);
    public bool ReadsMaskLayouts => Since(7);
    public bool ChecksumsHeldOutImages => Since(7);
    public bool FitsBlackLevel => Since(6);
    public bool ListsScansAmongImages => Since(6);
    public bool DecodesCompressedDicom => Since(7);

    // Language models. The first two decide the tensors of a checkpoint.
    public bool PretrainsLlama => Since(6);
    public bool TrainsUnusedTokens => Since(2);
    public bool StreamsCorpora => Since(5);
    public bool ValidatesFineTunes => Since(5);
    public bool SavesPromptFormat => Since(5);

    // Federations. A coordinator's state pins its statistics, its scaling of images and its unit of privacy.
    public bool SplitsSitesLikeTraining => Since(3);
    public bool PoolsHistograms => Since(3);
    public bool TrainsFederatedImagesLikePooled => Since(5);
    public bool CountsGroupsOfCategories => Since(4);
    public bool CountsGroupsEverywhere => Since(5);
    public bool CountsCopiesWithinGroups => Since(7);

    private bool Since(int version) => Version >= version;
}
