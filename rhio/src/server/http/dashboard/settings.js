"use strict";

const POLL = 1000, LONGEST_PAUSE = 10000, TIME_LIMIT = 8000, COMMAND_TIME_LIMIT = 60000;
/** Milliseconds for which a pressed pointer delays a refresh. */
const LONGEST_PRESS = 3000;
/** Seconds that a plot covers, and seconds that one of its points stands for. */
const SPAN = 300, STEP = 3;
/** A list longer than this can be filtered. */
const LONG_LIST = 8;
const MOST_PROBLEMS = 5, MOST_TRANSFERS = 15, MOST_DOTS = 24, MOST_LISTED = 5, MOST_SUBSCRIBERS = 10;
/** A pattern with more entries is folded, and lists at most this many. */
const MAX_PER_PATTERN = 10;
/** Seconds of lag from which an entry of a folded pattern is listed. */
const NOTABLE_LAG = 10;
/** A large status is polled less often: milliseconds for each entry, and the longest interval. */
const POLL_PER_ENTRY = 5, SLOWEST_POLL = 4000;
const OBJECTS_PER_PAGE = 50, ENTITIES_PER_PAGE = 20;
/** How much of an entity is shown. */
const MAX_PROPERTIES = 30, MAX_VALUE_CHARS = 300;
/** Largest download in bytes: the browser buffers it before saving. */
const MAX_DOWNLOAD = 2 ** 30;
/** Seconds after which an error is no longer recent. */
const RECENT = 3600;
/** A transfer stays visible for this many milliseconds after it has ended. */
const LINGER = 2500;

const byId = (id) => document.getElementById(id);
